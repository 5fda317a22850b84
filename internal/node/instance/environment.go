package instance

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
)

// envConfig identifies one node's Postgres and says where its files are. instance.Config describes the fields.
type envConfig struct {
	Cluster                           string
	Self                              cluster.NodeID
	BinDir, DataDir, StateDir, RunDir string
	ClusterMajor                      int // the cluster's version after a major upgrade, or 0
	Address                           string
	Port                              int
	OSUser                            string
	Reader                            bool
	Patience                          time.Duration
	Exe                               string
	MemberIDs                         func() map[cluster.NodeID]string // may be nil
	Alarms                            *alarm.Board                     // may be nil
}

// env is the environment of one data directory: its paths, its programs, the Postgres user and the
// agent's lifetime. It has no lock and refers to no other part.
type env struct {
	cfg          envConfig
	log          *slog.Logger
	user         osUser
	major, minor int // version of the postgres binary

	ctx context.Context // cancelled when the agent stops
	wg  sync.WaitGroup  // goroutines that the agent waits for then

	converting atomic.Bool // pg_upgrade is starting and stopping servers on the data directory
	overloaded atomic.Bool // the core's verdict

	pollRequests  chan struct{}
	fastPollUntil atomic.Int64 // nanoseconds since clockZero
}

// newEnv does no I/O, so the caller sets the version. A nil log discards messages.
func newEnv(lifetime context.Context, cfg envConfig, user osUser, log *slog.Logger) *env {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &env{cfg: cfg, log: log, user: user, ctx: lifetime, pollRequests: make(chan struct{}, 1)}
}

// requestedPolls receives a value after pollNow.
func (en *env) requestedPolls() <-chan struct{} { return en.pollRequests }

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

// fastPeriod is how long one call of pollFast lasts.
const fastPeriod = 400 * time.Millisecond

// pollsFast reports whether pollFast still applies.
func (en *env) pollsFast(now time.Time) bool {
	return int64(now.Sub(clockZero)) < en.fastPollUntil.Load()
}

// newDir is where a clone is built: beside the data directory, so that a rename installs it.
// Its contents may be removed at any time.
func (sa *stagingArea) newDir() string { return sa.cfg.DataDir + newSuffix }

func (sa *stagingArea) oldDir() string { return sa.cfg.DataDir + oldSuffix }

const (
	newSuffix = ".holdfast-new"
	oldSuffix = ".holdfast-old"
)

func (en *env) hbaPath() string { return filepath.Join(en.cfg.RunDir, "pg_hba.conf") }

func (en *env) identPath() string { return filepath.Join(en.cfg.RunDir, "pg_ident.conf") }

func (en *env) listenConfPath() string { return filepath.Join(en.cfg.RunDir, "place.conf") }

func (pm *postmaster) startMarkerPath() string { return filepath.Join(pm.cfg.RunDir, "started") }

func (pm *postmaster) syncVerifiedPath() string { return filepath.Join(pm.cfg.RunDir, "waits") }

func (pm *postmaster) lockPath() string { return filepath.Join(pm.cfg.RunDir, "server.lock") }

func (en *env) logPath() string { return filepath.Join(en.cfg.StateDir, "postgres.log") }

func (pc *peerClient) credentialPath(name string) string {
	return filepath.Join(pc.cfg.RunDir, credentialDir, name)
}

// pendingIncarnationPath records the incarnation being installed, so that an agent can finish
// after a crash.
func (dd *dataDirectory) pendingIncarnationPath() string {
	return filepath.Join(dd.cfg.StateDir, pendingIncarnationName)
}

const pendingIncarnationName = "incarnation.next"

func (dd *dataDirectory) rewindMarkerPath() string {
	return filepath.Join(dd.cfg.StateDir, "rewinding")
}

// rewindInterrupted reports whether an unfinished rewind left the data directory unusable.
func (dd *dataDirectory) rewindInterrupted() bool { return exists(dd.rewindMarkerPath()) }
