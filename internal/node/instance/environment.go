package instance

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"
)

// env is what all parts share: configuration, paths, the Postgres user and the agent's
// lifetime. It has no lock and refers to no part.
type env struct {
	cfg          Config
	log          *slog.Logger
	user         osUser
	major, minor int // version of the postgres binary

	ctx context.Context // cancelled by Close
	wg  sync.WaitGroup  // goroutines that Close waits for

	pagesKept    atomic.Int64 // by repairs of this process
	converting   atomic.Bool  // pg_upgrade is starting and stopping servers on the data directory
	overloaded   atomic.Bool  // the core's verdict
	busySessions atomic.Pointer[string]
	lastCrash    atomic.Pointer[Crash]
	oomKills     oomWatch

	pollRequests  chan struct{}
	fastPollUntil atomic.Int64 // nanoseconds since clockZero
}

// pollNow asks the monitor to poll immediately.
func (en *env) pollNow() {
	select {
	case en.pollRequests <- struct{}{}:
	default:
	}
}

// clockZero is the origin for monotonic timestamps.
var clockZero = time.Now()

// pollFast asks the monitor to poll at its fastest rate, because the next step waits for a WAL
// position.
func (en *env) pollFast() {
	en.fastPollUntil.Store(int64(time.Since(clockZero) + fastPeriod))
	en.pollNow()
}

// newDir is where a clone is built: beside the data directory, so that a rename installs it.
// Its contents may be removed at any time.
func (en *env) newDir() string { return en.cfg.DataDir + newSuffix }

func (en *env) oldDir() string { return en.cfg.DataDir + oldSuffix }

const (
	newSuffix = ".holdfast-new"
	oldSuffix = ".holdfast-old"
)

func (en *env) hbaPath() string { return filepath.Join(en.cfg.RunDir, "pg_hba.conf") }

func (en *env) identPath() string { return filepath.Join(en.cfg.RunDir, "pg_ident.conf") }

func (en *env) listenConfPath() string { return filepath.Join(en.cfg.RunDir, listenConfName) }

func (en *env) startMarkerPath() string { return filepath.Join(en.cfg.RunDir, "started") }

func (en *env) syncVerifiedPath() string { return filepath.Join(en.cfg.RunDir, "waits") }

func (en *env) lockPath() string { return filepath.Join(en.cfg.RunDir, "server.lock") }

func (en *env) logPath() string { return filepath.Join(en.cfg.StateDir, "postgres.log") }

func (en *env) credentialPath(name string) string {
	return filepath.Join(en.cfg.RunDir, credentialDir, name)
}

// pendingIncarnationPath records the incarnation being installed, so that an agent can finish
// after a crash.
func (en *env) pendingIncarnationPath() string {
	return filepath.Join(en.cfg.StateDir, pendingIncarnationName)
}

const pendingIncarnationName = "incarnation.next"

func (en *env) rewindMarkerPath() string { return filepath.Join(en.cfg.StateDir, "rewinding") }

// rewindInterrupted reports whether an unfinished rewind left the data directory unusable.
func (en *env) rewindInterrupted() bool { return exists(en.rewindMarkerPath()) }
