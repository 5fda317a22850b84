package setup

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// A Cluster implements the interfaces that the faults in its Kind.Faults need.

// Promoter can fail over while the primary is frozen or partitioned.
type Promoter interface {
	// TakeOver is Recover while the former primary may be alive. It may return ErrNotTaken.
	TakeOver(ctx context.Context) (Recovery, error)
}

// Returner can bring back one standby while the primary runs.
type Returner interface {
	// Return powers h on, with or without its data, and waits until it has rejoined.
	Return(ctx context.Context, h place.Host) (Recovery, error)
}

// ColdStarter can recover after several hosts lost power.
type ColdStarter interface {
	// RecoverAll powers the hosts on in order and waits until the setup accepts writes.
	RecoverAll(ctx context.Context, order []place.Host) (Recovery, error)
}

// Restarter can restart its primary cleanly.
type Restarter interface {
	// Restart also returns the time at which the server had exited.
	Restart(ctx context.Context) (stopped time.Time, rec Recovery, err error)
}

// PodDeleter can delete its primary's pod.
type PodDeleter interface {
	// DeletePod also returns the time at which the server had ended its sessions.
	DeletePod(ctx context.Context) (stopped time.Time, rec Recovery, err error)
}

// Stager is a setup whose primary may first have to move to a host that can take a fault.
type Stager interface {
	// Stage is called before each fault. It may return ErrNotStaged.
	Stage(ctx context.Context, f Fault) error
}

// MemberReader can read the ledger on a standby.
type MemberReader interface {
	// SurvivorsOn is Ledger.Survivors on h, once h has caught up with the primary.
	SurvivorsOn(ctx context.Context, h place.Host, table string, sink func(by Scan, id uint64)) error
}

// LevelReader is a setup whose clients choose a consistency level for each read.
type LevelReader interface {
	// ReadLevels reports, by level, whether the primary answers a read now.
	ReadLevels(ctx context.Context) map[string]bool
}

// Operated is a Cluster that supports every fault of hosts and networks.
type Operated interface {
	Cluster
	Promoter
	Returner
	ColdStarter
	MemberReader
}

// Healing is a Cluster that fails over by itself. Its other methods only power hosts on and wait.
type Healing interface {
	Cluster
	// Settle waits until some member accepts writes. Promoted is set if the primary has changed.
	Settle(ctx context.Context, since time.Time) (Recovery, error)
}

// Supervised is a Healing setup with an agent on each host.
type Supervised interface {
	Healing
	// PowerOn powers h on and starts its services, without waiting for them.
	PowerOn(ctx context.Context, h place.Host) error
	// SignalAgent sends a signal to the agent on h alone.
	SignalAgent(h place.Host, sig int) error
}

// Switcher hands over the primary's role on request. It may return ErrNotTaken.
type Switcher interface {
	Switchover(ctx context.Context) (Recovery, error)
}

// Killer can kill a database server while its host stays up.
type Killer interface {
	// Kill sends SIGKILL to the server on h and waits until it is gone.
	Kill(ctx context.Context, h place.Host) error
}

// Fencer can keep a standby's server down while its host stays up.
type Fencer interface {
	// KeepDown keeps the server on h from running until release is called.
	KeepDown(ctx context.Context, h place.Host) (release func() error, err error)
}

// Reviver is a setup whose crashed primary is restarted by the lab's script.
type Reviver interface {
	// Crashed reports whether the primary's server has exited.
	Crashed() bool
	Revive(ctx context.Context) (Recovery, error)
}

// Canceller can cancel commits that wait for their standbys.
type Canceller interface {
	// CancelWaits cancels them on the primary until stop is called, which returns their number.
	CancelWaits(ctx context.Context) (stop func() (int, error), err error)
}

// Locator is a setup whose agents report their roles. Unlike Settle, it waits for no commit.
type Locator interface {
	// CurrentPrimary returns nil if no agent reports being the primary.
	CurrentPrimary(ctx context.Context) place.Host
}

// Administered is a setup that claims to survive the ordinary actions and mistakes of a DBA.
// Its methods may run while another goroutine injects faults.
type Administered interface {
	// DBAActions returns the names of the actions, sorted.
	DBAActions() []string
	// DoDBA performs an action and returns the host's name. After an error it may have had effect.
	DoDBA(ctx context.Context, action string) (host string, err error)
	// UndoDBA reverts an action wherever it has spread. It can be repeated.
	UndoDBA(ctx context.Context, action string) error
}

// Tunable is a setup that follows the study's interval_ms, size_mb and bucket_ms.
type Tunable interface {
	// Tune applies to the next Prepare.
	Tune(Tuning)
}

// Tuning holds the settings of a Tunable setup.
type Tuning struct {
	Interval    time.Duration // between uploads
	SizeMB      int           // of data beside the ledger
	BucketDelay time.Duration // added to each round trip to the bucket
}

// ReadableStandby is a setup whose standby serves reads.
type ReadableStandby interface {
	// WatchStandby reads the highest id again and again for d, and reports each read at once.
	WatchStandby(ctx context.Context, table string, d time.Duration, seed uint64, report func(StandbyRead)) error
}

// StandbyRead is the result of one such read.
type StandbyRead struct {
	Newest uint64
	Err    error // ErrTransient if the read met a lock
}

// Metered is a setup with measurements of its own.
type Metered interface {
	// Metrics describes the time since Prepare. Names end with their unit.
	Metrics(ctx context.Context) (map[string]float64, error)
}
