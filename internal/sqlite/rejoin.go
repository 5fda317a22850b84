package sqlite

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// rejoin makes a superseded primary a standby once another host has started an
// epoch. If that host gave up instead, this one resumes as the primary.
func (n *node) rejoin(ctx context.Context) error {
	for {
		h, err := n.replica.History(ctx)
		if err != nil || h.Current == nil {
			return err
		}
		e, _, err := n.gatherEvidence(ctx, h)
		if err != nil {
			return err
		}
		if admit(e) == superseded {
			return n.becomeStandby(ctx)
		}
		if beat, err := n.replica.Heartbeat(ctx, h.Newest); err != nil || !beat.Alive() {
			return err
		}
		if !wait.Sleep(ctx, claimPoll) {
			return ctx.Err()
		}
	}
}

// becomeStandby turns the files of a former primary into a standby's, in place. It waits for the transactions that are in the way.
func (n *node) becomeStandby(ctx context.Context) error {
	n.joined.Store(true)
	defer n.tidyNow.send()
	for {
		err := n.disk.carryOut(ctx, plan.Request{Event: plan.Follow, Complete: n.stoppedCleanly})
		if !errors.Is(err, dbfile.ErrLocked) {
			return err
		}
		n.reportWaiting(err)
		if !wait.Sleep(ctx, time.Millisecond) {
			return ctx.Err()
		}
	}
}

// sealAtStart keeps other programs from writing to a file that may no longer be the primary's.
func (n *node) sealAtStart(ctx context.Context) {
	if err := n.disk.carryOut(ctx, plan.Request{Event: plan.Start, Supervised: n.Exec != "", Force: n.Force}); err != nil {
		n.Log.Warn("cannot keep other programs from writing", "error", err)
	}
}

// yield seals the files of a primary that another host replaces, or may replace. watched is as in plan.Request.
func (n *node) yield(watched bool) {
	if err := n.disk.carryOut(context.Background(), plan.Request{Event: plan.Stop, Yielding: true, Watched: watched}); err != nil {
		n.Log.Warn("cannot keep other programs from writing", "error", err)
	}
}

// stampAtExit leaves the files of a cleanly stopped primary without a WAL.
func (n *node) stampAtExit() {
	if n.stoppedCleanly && n.dir.Role == rolePrimary {
		n.emptyWALs()
	}
}

// tidy bounds the number of kept files.
func (n *node) tidy(ctx context.Context) {
	for n.tidyNow.await(ctx, time.Minute) {
		if err := n.limitKept(ctx); err != nil && ctx.Err() == nil {
			n.Log.Warn("cannot move a kept file to the bucket", "error", err)
		}
	}
}
