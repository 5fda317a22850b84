// Package pgenv runs PostgreSQL's programs and accesses one data directory's files as the Postgres user.
package pgenv

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Config identifies one node's Postgres and says where its files are. instance.Config describes the fields.
type Config struct {
	Cluster                           string
	Self                              cluster.NodeID
	BinDir, DataDir, StateDir, RunDir string
	ClusterMajor                      int // the cluster's version after a major upgrade, or 0
	Address                           string
	Port                              int
	OSUser                            string
	Reader                            bool
	InPod                             bool
	Patience                          time.Duration
	Exe                               string
	MemberIDs                         func() map[cluster.NodeID]string // may be nil
	Alarms                            *alarm.Board                     // may be nil
}

// Env is the environment of one data directory: its paths, its programs, the Postgres user and the
// agent's lifetime. It has no lock, and no state that a part may write.
type Env struct {
	Config
	Log          *slog.Logger
	User         User
	Major, Minor int // version of the postgres binary

	Lifetime   context.Context // cancelled when the agent stops
	Background sync.WaitGroup  // goroutines that the agent waits for then

	conditions    Conditions
	pollRequests  chan struct{}
	fastPollUntil atomic.Int64 // nanoseconds since clockZero
}

// New does no I/O, so the caller sets the version. A nil log discards messages.
func New(lifetime context.Context, cfg Config, user User, log *slog.Logger) *Env {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Env{Config: cfg, Log: log, User: user, Lifetime: lifetime, pollRequests: make(chan struct{}, 1)}
}

// Conditions lets every part read two facts that later parts own.
type Conditions struct {
	Converting func() bool // see conversion.Upgrader
	Overloaded func() bool // see probe.Prober
}

// Observe must be called before any part runs. Without it, no condition holds.
func (en *Env) Observe(c Conditions) { en.conditions = c }

// Converting reports whether pg_upgrade is starting and stopping servers on the data directory.
func (en *Env) Converting() bool {
	return en.conditions.Converting != nil && en.conditions.Converting()
}

// Overloaded returns the core's verdict on this host.
func (en *Env) Overloaded() bool {
	return en.conditions.Overloaded != nil && en.conditions.Overloaded()
}

// RequestedPolls receives a value after PollNow.
func (en *Env) RequestedPolls() <-chan struct{} { return en.pollRequests }

// PollNow asks the monitor to poll immediately.
func (en *Env) PollNow() {
	wait.Signal(en.pollRequests)
}

// clockZero is the origin for monotonic timestamps.
var clockZero = time.Now()

// PollFast asks the monitor to poll at its fastest rate, because the next step waits for a WAL
// position.
func (en *Env) PollFast() {
	en.fastPollUntil.Store(int64(time.Since(clockZero) + fastPeriod))
	en.PollNow()
}

// fastPeriod is how long one call of PollFast lasts.
const fastPeriod = 400 * time.Millisecond

// PollsFast reports whether PollFast still applies.
func (en *Env) PollsFast(now time.Time) bool {
	return int64(now.Sub(clockZero)) < en.fastPollUntil.Load()
}

// HBAPath is the pg_hba.conf of a managed server, on tmpfs.
func (en *Env) HBAPath() string { return filepath.Join(en.RunDir, "pg_hba.conf") }

// IdentPath is its pg_ident.conf.
func (en *Env) IdentPath() string { return filepath.Join(en.RunDir, "pg_ident.conf") }

// ListenConfPath repeats its listen settings.
func (en *Env) ListenConfPath() string { return filepath.Join(en.RunDir, "place.conf") }

// LogPath is the server log.
func (en *Env) LogPath() string { return filepath.Join(en.StateDir, "postgres.log") }

// Sibling returns the environment of another data directory.
func (en *Env) Sibling(dir, bin string, major int) *Env {
	cfg := en.Config
	cfg.BinDir, cfg.DataDir, cfg.ClusterMajor = bin, dir, 0
	return &Env{Config: cfg, Log: en.Log, User: en.User, Lifetime: en.Lifetime, Major: major}
}

// Patiently returns a timeout for the host's present load.
func (en *Env) Patiently(d time.Duration) time.Duration {
	if en.Overloaded() {
		return overloadedPatience * d
	}
	return d
}

// overloadedPatience multiplies the agent's timeouts for its own sessions on an overloaded host.
// Giving up and logging in again would only add to the load.
const overloadedPatience = 10

// Members returns the IDs of the members that may replicate, or nil if every initial member may.
func (en *Env) Members() map[cluster.NodeID]string {
	if en.MemberIDs == nil {
		return nil
	}
	return en.MemberIDs()
}
