// Package setup defines the database topologies that the lab puts under test, for any
// engine. Experiments know a setup only by these interfaces. Subpackages implement them.
package setup

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// Env is what a setup is deployed with.
type Env struct {
	Hosts         []place.Host                  // Kind.Hosts hosts with a disk, then Kind.Diskless without
	Client        place.Host                    // runs the collector and never loses power
	Archive       ArchiveEnv                    // set if the setup is deployed with a bucket
	BinDir        string                        // of the PostgreSQL programs; if empty, a setup finds them on its hosts
	TimeoutFactor float64                       // multiplies deadlines; 0 means 1
	Log           func(host string) io.Writer   // a host's server log
	Trace         func(format string, a ...any) // writes to the lab's log
}

// Add records the host that was acquired for one of Kind.Members.
func (e *Env) Add(m Member, h place.Host) {
	switch m.Role {
	case RoleSpare:
		e.Archive.Spare = h
	case RoleBucket:
		e.Archive.Bucket = h
	default:
		e.Hosts = append(e.Hosts, h)
	}
}

// Timeout scales a deadline for the place.
func (e Env) Timeout(d time.Duration) time.Duration { return Scale(d, e.TimeoutFactor) }

// Within limits ctx to the scaled deadline.
func (e Env) Within(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return Within(ctx, e.Timeout(d))
}

// System is one deployed setup. It is used from one goroutine.
type System interface {
	// Deploy makes the setup on fresh hosts and leaves it running.
	Deploy(ctx context.Context, env Env) error
	// Start brings a stopped setup back to what Deploy left; Stop shuts it down cleanly.
	Start(ctx context.Context) error
	Stop(ctx context.Context) error
	// Promise is what the setup says that it may lose under a fault.
	Promise(f Fault) Bound
	// Versions names the programs and what they are.
	Versions(ctx context.Context) (map[string]string, error)
}

// Cluster is a System with a primary that can fail. Roles change with each recovery.
type Cluster interface {
	Primary() place.Host
	// Standbys returns the hosts of the live replicas, a synchronous one first.
	Standbys() []place.Host
	// Recover returns when the setup accepts writes again, after the primary's host lost power.
	Recover(ctx context.Context) (Recovery, error)
	// Rejoin powers on the hosts that are off and waits until the setup is complete again.
	Rejoin(ctx context.Context) (Recovery, error)
}

// Ledger is the table that the driver writes to and the lab reads back.
type Ledger interface {
	// Prepare creates an empty ledger and waits until every member has it.
	Prepare(ctx context.Context, table string) error
	// Endpoint is called after Prepare and after each recovery. If its targets or its
	// host have changed, or that host lost power, the lab starts a new driver with fresh ids.
	Endpoint() Endpoint
	// Survivors passes every id on the current primary to sink, once for each scan, from
	// one snapshot. Errors of the database wrap ErrTransient or ErrDataUnreadable.
	Survivors(ctx context.Context, table string, sink func(by Scan, id uint64)) error
}

// Endpoint says how the driver reaches the ledger.
type Endpoint struct {
	Driver  string   // the name of a driver.Engine
	Targets []string // host:port of every server that may become writable, or a file's path
	Login   Login
	Options map[string]string // defined by the driver's engine
	// Host is set for an embedded database. The driver then runs there, not on the client
	// host, and reports to the collector over TCP. Values must be comparable.
	Host place.Host
	// Application, if set, is the socket of a `holdfast lab-driver serve` that the setup has started on Host.
	// Drivers run in that process, and the setup may end them.
	Application string
	// Proxied says that one address leads to whichever server is the primary.
	Proxied bool
	// Direct, if set, bypasses a proxy on the client host, for a driver beside the primary.
	Direct *Endpoint
	// Measure, if set, replaces Targets for programs that connect once and never retry.
	Measure []string
}

// Login is how clients authenticate.
type Login struct {
	User     string
	Password string
	Database string
}

// Scan says how survivors are read.
type Scan string

// The two ways to read survivors; they must agree.
const (
	BySequence Scan = "sequential scan"
	ByIndex    Scan = "index"
)

// Recovery says how a setup came back.
type Recovery struct {
	How      string    // one sentence for the report
	Operator bool      // by the lab's script, which stands for an operator and needs no time to notice
	Detected time.Time // when a member first missed its primary; zero if unknown
	Promoted time.Time // when another host became the primary; if zero, the lab does not call Rejoin after a power cut
	Done     time.Time
	Events   []Event            // further steps for the timeline
	Metrics  map[string]float64 // added to the cell; names end with their unit
}

// Event is a step of a recovery, timed by the lab's clock.
type Event struct {
	Kind  result.EventKind
	What  string
	At    time.Time
	Until time.Time // zero for an instant
}

// These errors are results. Any other error of a setup is a failure of the lab.
var (
	// ErrNoStart means that the setup did not accept writes within its deadline. It has no survivors.
	ErrNoStart = errors.New("the setup did not recover")
	// ErrNotWhole means that the setup accepts writes, but a member did not rejoin in time.
	ErrNotWhole = errors.New("not all nodes rejoined")
	// ErrNotTaken means that no standby took over from a live primary, which may still have its role.
	ErrNotTaken = errors.New("no standby took over")
	// ErrNotStaged means that no host of the setup can take the fault. The cell is skipped.
	ErrNotStaged = errors.New("the fault cannot be injected")
	// ErrTransient means that the database is starting, stopping or busy. The lab retries the read.
	ErrTransient = errors.New("the database is not ready")
	// ErrDataUnreadable means that the database is corrupt or has lost the ledger. It breaks any promise.
	ErrDataUnreadable = errors.New("the data is unreadable")
)
