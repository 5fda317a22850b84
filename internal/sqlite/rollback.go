package sqlite

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// fencedError means that a claim stopped the primary. That promotion may still fail.
type fencedError struct {
	next    *replica.Epoch
	refusal error
}

func (f *fencedError) Error() string { return f.refusal.Error() }
func (f *fencedError) Unwrap() error { return f.refusal }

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
		fenced, ok := errors.AsType[*fencedError](err)
		if !ok {
			return err
		}
		switch n.awaitPromotion(ctx) {
		case succeeded:
			return fenced.refusal
		case pending:
			return nil
		case handedBack:
			if err := n.becomeStandby(ctx); err != nil {
				return err
			}
		}
		n.Log.Warn("promotion failed, resuming as the primary", "epoch", fenced.next.Number, "host", fenced.next.Host)
		if err = n.replicate(ctx); errors.Is(err, replica.ErrClaimLost) || errors.Is(err, errRunning) {
			err = fenced // another attempt has begun
		}
	}
}

// awaitPromotion returns pending only if ctx ends.
func (n *node) awaitPromotion(ctx context.Context) outcome {
	var stamp string
	var changed time.Time
	for ; ctx.Err() == nil; wait.Sleep(ctx, claimPoll) {
		h, err := n.replica.History(ctx)
		var writer *replica.Epoch
		var beat replica.Heartbeat
		if err == nil && h.Current == nil {
			return failed // the next start says what is wrong
		}
		if err == nil {
			beat, err = n.replica.Heartbeat(ctx, h.Newest)
		}
		if err == nil {
			writer, _, err = n.replica.LastWriter(ctx, h.Current)
		}
		if n.reportWaiting(err); err != nil {
			stamp = ""
			continue
		}
		if beat.Stamp() != stamp {
			stamp, changed = beat.Stamp(), time.Now()
		}
		if beat.State == replica.Starting && writer.Number == h.Newest.Number && writer.Parent != nil {
			continue // it began to run between the two reads
		}
		if o := judgePromotion(n.dir.owner.Instance, h.Newest, writer, beat, time.Since(changed) > beat.Timeout()); o != pending {
			return o
		}
	}
	return pending
}
