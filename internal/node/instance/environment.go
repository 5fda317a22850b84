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

func (en *env) hbaPath() string { return filepath.Join(en.cfg.RunDir, "pg_hba.conf") }

func (en *env) identPath() string { return filepath.Join(en.cfg.RunDir, "pg_ident.conf") }

func (en *env) listenConfPath() string { return filepath.Join(en.cfg.RunDir, "place.conf") }

func (en *env) logPath() string { return filepath.Join(en.cfg.StateDir, "postgres.log") }

// sibling returns the environment of another data directory.
func (en *env) sibling(dir, bin string, major int) *env {
	cfg := en.cfg
	cfg.BinDir, cfg.DataDir, cfg.ClusterMajor = bin, dir, 0
	return &env{cfg: cfg, log: en.log, user: en.user, ctx: en.ctx, major: major}
}

// patiently returns a timeout for the host's present load.
func (en *env) patiently(d time.Duration) time.Duration {
	if en.overloaded.Load() {
		return overloadedPatience * d
	}
	return d
}

// overloadedPatience multiplies the agent's timeouts for its own sessions on an overloaded host.
// Giving up and logging in again would only add to the load.
const overloadedPatience = 10

// memberIDs returns nil if every initial member may replicate.
func (en *env) memberIDs() map[cluster.NodeID]string {
	if en.cfg.MemberIDs == nil {
		return nil
	}
	return en.cfg.MemberIDs()
}
