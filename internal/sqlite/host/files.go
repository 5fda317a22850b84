package host

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// BecomeStandby turns the files of a former primary into a standby's, in place. It waits for the transactions that are in the way.
func (n *Host) BecomeStandby(ctx context.Context) error {
	n.Joined.Store(true)
	defer n.tidyNow.Send()
	for {
		err := n.Disk.CarryOut(ctx, plan.Request{Event: plan.Follow, Complete: n.StoppedCleanly})
		if !errors.Is(err, dbfile.ErrLocked) {
			return err
		}
		n.ReportWaiting(err)
		if !wait.Sleep(ctx, time.Millisecond) {
			return ctx.Err()
		}
	}
}

// SealAtStart keeps other programs from writing to a file that may no longer be the primary's.
// A worker that has outlived holdfast would stay read-only, so the bucket then gets a second to show that the host is alone.
func (n *Host) SealAtStart(ctx context.Context) {
	r := plan.Request{Event: plan.Start, Supervised: n.Exec != "", Force: n.Force}
	if r.Supervised && n.Dir.SealAtStart && n.Disk.HasWriter() {
		r.Standbys = n.standbysWithin(time.Second, n.PresumedStandbys())
	}
	if err := n.Disk.CarryOut(ctx, r); err != nil {
		n.Log.Warn("cannot keep other programs from writing", "error", err)
	}
}

// Yield seals the files of a primary that another host replaces, or may replace. watched is as in plan.Request.
func (n *Host) Yield(watched bool) {
	if err := n.Disk.CarryOut(context.Background(), plan.Request{Event: plan.Stop, Yielding: true, Watched: watched}); err != nil {
		n.Log.Warn("cannot keep other programs from writing", "error", err)
	}
}

// StampAtExit leaves the files of a cleanly stopped primary without a WAL.
func (n *Host) StampAtExit() {
	if n.StoppedCleanly && n.Dir.Role == replica.RolePrimary {
		n.EmptyWALs()
	}
}

// Tidy bounds the number of kept files.
func (n *Host) Tidy(ctx context.Context) {
	for n.tidyNow.Await(ctx, time.Minute) {
		if err := n.LimitKept(ctx); err != nil && ctx.Err() == nil {
			n.Log.Warn("cannot move a kept file to the bucket", "error", err)
		}
	}
}

// SavePrimary saves the role, with these fields of the state.
func (n *Host) SavePrimary(closing uint64, sealAtStart bool) error {
	return n.Dir.Save(statedir.State{Role: replica.RolePrimary, Closing: closing, SealAtStart: sealAtStart, Lone: n.Dir.Lone})
}

// MayBeLone reports whether the host does without a lease while there is no other one. An explicit --fence-after always holds.
func (n *Host) MayBeLone() bool { return n.Stretch || n.FenceAfter == 0 }

// IsLone reports whether its own disk says that there is no other host.
func (n *Host) IsLone() bool { return n.MayBeLone() && n.Dir.Lone.URL == n.Replica.URL() }

// SaveSolitude durably records that there is no other host. The zero record says that there may be one.
func (n *Host) SaveSolitude(record statedir.Solitude) error {
	next := n.Dir.State
	if next.Lone == record {
		return nil
	}
	next.Lone = record
	return n.Dir.Save(next)
}

// ForgetSolitude follows a sign of another host.
func (n *Host) ForgetSolitude() {
	if err := n.SaveSolitude(statedir.Solitude{}); err != nil {
		n.Log.Error("cannot record that there is another host, so no standby is accepted", "error", err)
	}
}
