package sqlite

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// outcome is the state of another host's promotion.
type outcome int

const (
	pending outcome = iota
	succeeded
	failed     // before any application ran
	handedBack // by a primary whose application failed at once
)

// judgePromotion is pure. beat is of the newest claim, silent says that it has not changed
// for its timeout, and writer is the last epoch in which an application may have run.
func judgePromotion(own string, newest, writer *replica.Epoch, beat replica.Heartbeat, silent bool) outcome {
	switch {
	case newest.Instance == own:
		return failed
	case beat.State == replica.Starting && !silent, beat.Probation && !silent:
		return pending
	case writer.Instance == own:
		return failed
	case beat.HandedBack:
		return handedBack
	}
	return succeeded
}

// lead runs start, and makes this host the primary again whenever a promotion stops it and then fails.
func (n *node) lead(ctx context.Context, start func(context.Context) error) error {
	err := start(ctx)
	for {
		fenced, ok := errors.AsType[*primary.FencedError](err)
		if !ok {
			return err
		}
		switch n.awaitPromotion(ctx) {
		case succeeded:
			return fenced.Refusal
		case pending:
			return nil
		case handedBack:
			if err := n.BecomeStandby(ctx); err != nil {
				return err
			}
		}
		n.Log.Warn("promotion failed, resuming as the primary", "epoch", fenced.Next.Number, "host", fenced.Next.Host)
		if err = n.replicate(ctx); errors.Is(err, replica.ErrClaimLost) || errors.Is(err, host.ErrRunning) {
			err = fenced // another attempt has begun
		}
	}
}

// awaitPromotion returns pending only if ctx ends.
func (n *node) awaitPromotion(ctx context.Context) outcome {
	var stamp string
	var changed time.Time
	for ; ctx.Err() == nil; wait.Sleep(ctx, replica.ClaimPoll) {
		h, err := n.Replica.History(ctx)
		var writer *replica.Epoch
		var beat replica.Heartbeat
		if err == nil && h.Current == nil {
			return failed // the next start says what is wrong
		}
		if err == nil {
			beat, err = n.Replica.Heartbeat(ctx, h.Newest)
		}
		if err == nil {
			writer, _, err = n.Replica.LastWriter(ctx, h.Current)
		}
		n.ReportWaiting(err)
		if err != nil {
			stamp = ""
			continue
		}
		if beat.Stamp() != stamp {
			stamp, changed = beat.Stamp(), time.Now()
		}
		if beat.State == replica.Starting && writer.Number == h.Newest.Number && writer.Parent != nil {
			continue // it began to run between the two reads
		}
		if o := judgePromotion(n.Dir.Owner.Instance, h.Newest, writer, beat, time.Since(changed) > beat.Timeout()); o != pending {
			return o
		}
	}
	return pending
}

// rejoin makes a superseded primary a standby once another host has started an
// epoch. If that host gave up instead, this one resumes as the primary.
func (n *node) rejoin(ctx context.Context) error {
	for {
		h, err := n.Replica.History(ctx)
		if err != nil || h.Current == nil {
			return err
		}
		e, _, err := n.gatherEvidence(ctx, h)
		if err != nil {
			return err
		}
		if plan.Admit(e) == plan.Superseded {
			return n.BecomeStandby(ctx)
		}
		if beat, err := n.Replica.Heartbeat(ctx, h.Newest); err != nil || !beat.Alive() {
			return err
		}
		if !wait.Sleep(ctx, replica.ClaimPoll) {
			return ctx.Err()
		}
	}
}
