package sqlite

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file has the steps in which a former primary waits for what another host does.

// judgePromotion is pure. It returns Fenced while the promotion is pending, and Done if it has failed before any application ran.
// beat is of the newest claim, silent says that it has not changed for its timeout, and writer is the last epoch in which an application may have run.
func judgePromotion(own string, newest, writer *replica.Epoch, beat replica.Heartbeat, silent bool) role.Event {
	switch {
	case newest.Instance == own:
		return role.Done
	case beat.State == replica.Starting && !silent, beat.Probation && !silent:
		return role.Fenced
	case writer.Instance == own:
		return role.Done
	case beat.HandedBack:
		return role.Returned
	}
	return role.Superseded
}

func (l *loop) awaitPromotion(ctx context.Context) role.Outcome {
	h := l.host
	var stamp string
	var changed time.Time
	for ; ctx.Err() == nil; wait.Sleep(ctx, replica.ClaimPoll) {
		history, err := h.Replica.History(ctx)
		var writer *replica.Epoch
		var beat replica.Heartbeat
		if err == nil && history.Current == nil {
			return role.Outcome{} // the next start says what is wrong
		}
		if err == nil {
			beat, err = h.Replica.Heartbeat(ctx, history.Newest)
		}
		if err == nil {
			writer, _, err = h.Replica.LastWriter(ctx, history.Current)
		}
		h.ReportWaiting(err)
		if err != nil {
			stamp = ""
			continue
		}
		if beat.Stamp() != stamp {
			stamp, changed = beat.Stamp(), time.Now()
		}
		if beat.State == replica.Starting && writer.Number == history.Newest.Number && writer.Parent != nil {
			continue // it began to run between the two reads
		}
		switch event := judgePromotion(h.Dir.Owner.Instance, history.Newest, writer, beat, time.Since(changed) > beat.Timeout()); event {
		case role.Fenced:
		case role.Superseded:
			return role.Outcome{Event: event, Err: l.fence}
		default:
			h.Log.Warn("promotion failed, resuming as the primary", "epoch", history.Newest.Number, "host", history.Newest.Host)
			return role.Outcome{Event: event}
		}
	}
	return role.Outcome{Event: role.Stopped}
}

// awaitRival returns Superseded once another host has started an epoch, and Done if that host has given up instead.
func (l *loop) awaitRival(ctx context.Context) role.Outcome {
	h := l.host
	if !h.Automatic {
		h.ReportWaiting(nil)
	}
	for {
		history, err := h.Replica.History(ctx)
		if err != nil || history.Current == nil {
			return role.Fail(err)
		}
		e, _, err := l.gatherEvidence(ctx, history)
		if err != nil {
			return role.Fail(err)
		}
		if plan.Admit(e) == plan.Superseded {
			return role.Outcome{Event: role.Superseded, Err: h.SupersededBy(history.Current)}
		}
		if beat, err := h.Replica.Heartbeat(ctx, history.Newest); err != nil || !beat.Alive() {
			return role.Fail(err)
		}
		if !wait.Sleep(ctx, replica.ClaimPoll) {
			return role.Fail(ctx.Err())
		}
	}
}

func (l *loop) awaitSuccessor(ctx context.Context) {
	h := l.host
	ctx, cancel := context.WithTimeout(ctx, 2*h.FenceAfter)
	defer cancel()
	_ = wait.Until(ctx, replica.ClaimPoll, func() bool { // otherwise this host tries again
		history, err := h.Replica.History(ctx)
		isClaimed := err == nil && history.Newest != nil && history.Newest.Node != h.Dir.Node
		return isClaimed || h.Dir.Role == replica.RoleStandby
	})
}
