package sqlite

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// requireDown watches the heartbeat of e until it has expired, and fails if the owner is running.
// It waits for an owner that is starting or stopping, and then returns errChanged.
func (n *node) requireDown(ctx context.Context, e *replica.Epoch) error {
	if e == nil || e.Instance == n.dir.owner.Instance { // we hold that instance's lock
		return nil
	}
	beat, err := n.replica.Heartbeat(ctx, e)
	var changed error
	for since := time.Now(); err == nil && beat.Alive() && time.Since(since) < beat.Timeout(); {
		if !wait.Sleep(ctx, claimPoll) {
			return ctx.Err()
		}
		last := beat
		if beat, err = n.replica.Heartbeat(ctx, e); err != nil || beat.Stamp() == last.Stamp() {
			continue
		}
		if beat.State == replica.Running {
			return refuse("%s holds epoch %d of %s and %w: to replace it, let `holdfast sqlite follow` catch up with that epoch, then promote", e.Host, e.Number, n.replica.URL(), errRunning)
		}
		if changed == nil && beat.State != replica.Stopped {
			n.Log.Info("waiting for another primary", "host", e.Host, "state", beat.State)
		}
		since, changed = time.Now(), errChanged
	}
	return cmp.Or(err, changed)
}

// claim takes the next epoch and holds it until settle is called. Unless it
// was started, settle abandons it, so that the old primary can continue.
func (n *node) claim(ctx context.Context, h replica.History, database string) (e *replica.Epoch, settle func(), err error) {
	promiseAgain := n.observer.Withhold()
	if e, err = n.replica.Claim(ctx, h, database, n.dir.owner); err != nil {
		promiseAgain()
		return nil, nil, err
	}
	n.claims++
	release := n.replica.HoldClaim(ctx, e)
	return e, func() {
		if release(); !e.Started.IsZero() {
			n.observer.Started(e.Number)
			promiseAgain()
			return
		}
		promiseAgain()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
		_ = n.replica.Abandon(ctx, e) // otherwise the claim times out
	}, nil
}

// nextEpoch claims and starts an epoch for the local file. judged is what the
// file was compared with, or nil if we are the running primary.
func (n *node) nextEpoch(ctx context.Context, h replica.History, database string, judged *evidence) (*replica.Epoch, error) {
	e, settle, err := n.claim(ctx, h, database)
	if err != nil {
		return nil, err
	}
	defer settle()
	claimed := n.clock()
	// Until the claim, another host could still start or resume an epoch.
	now, err := n.replica.History(ctx)
	if err != nil {
		return nil, err
	}
	if now.Current == nil {
		return e, n.replica.Start(ctx, e, nil)
	}
	if h.Current == nil || now.Current.Number != h.Current.Number {
		return nil, errChanged
	}
	if judged != nil {
		if err := n.confirmEvidence(ctx, e, now.Current, judged, claimed); err != nil {
			return nil, err
		}
	}
	parent, err := n.replica.End(ctx, h.Current.Number)
	if err != nil {
		return nil, err
	}
	e.Forced = n.Force && judged != nil
	return e, n.replica.Start(ctx, e, &parent)
}

// confirmEvidence waits for the last writer to be fenced, and checks that nothing was written since the file was judged.
func (n *node) confirmEvidence(ctx context.Context, claim, current *replica.Epoch, judged *evidence, claimed failover.Instant) error {
	writer, _, err := n.replica.LastWriter(ctx, current)
	if err != nil {
		return err
	}
	if last, verdict, err := n.awaitHandover(ctx, claim, writer, claimed, nil); err != nil {
		return err
	} else if n.automatic && last.Promises != nil && verdict != failover.Safe {
		return fmt.Errorf("other hosts may still keep the application on %s running: if it is down, start this host once with `holdfast sqlite replicate`", writer.Host)
	}
	beat, err := n.replica.Heartbeat(ctx, judged.current)
	if err == nil && (beat.Revision != judged.beat.Revision || beat.TXID != judged.beat.TXID || writer.Number > judged.current.Number) {
		err = errChanged
	}
	return err
}
