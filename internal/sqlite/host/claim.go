package host

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Reasons why a start or a promotion fails.
var (
	ErrRunning   = errors.New("is running")
	ErrOvertaken = errors.New("another primary was active during the start: try again")
)

// ErrCopied is the reason for role.StateCopied.
var ErrCopied = errors.New("the state directory is a copy of another host's")

// DefaultStopTimeout is the time from SIGTERM to SIGKILL.
const DefaultStopTimeout = 10 * time.Second

// handoverLimit is how long a claim waits for a primary that is stopping, beyond that one's own stop timeout.
const handoverLimit = 2*DefaultStopTimeout + 30*time.Second + replica.HeartbeatTimeout

// SupersededBy is the refusal for a former primary's file.
func (n *Host) SupersededBy(e *replica.Epoch) error {
	return errkind.Refuse("%s is superseded by epoch %d on %s. The file is now read-only, and has any commits that were not replicated; `holdfast sqlite follow --rejoin` keeps those in a copy, and makes this host a standby",
		n.Shown, e.Number, e.Host)
}

// RequireDown watches the heartbeat of e until it has expired, and fails if the owner is running.
// It waits for an owner that is starting or stopping, and then returns ErrOvertaken.
func (n *Host) RequireDown(ctx context.Context, e *replica.Epoch) error {
	if e == nil || e.Instance == n.Dir.Owner.Instance { // we hold that instance's lock
		return nil
	}
	beat, err := n.Replica.Heartbeat(ctx, e)
	var changed error
	began := time.Now()
	for since := time.Now(); err == nil && beat.Alive() && time.Since(since) < beat.Timeout(); {
		if !wait.Sleep(ctx, replica.ClaimPoll) {
			return ctx.Err()
		}
		last := beat
		if beat, err = n.Replica.Heartbeat(ctx, e); err != nil || beat.Stamp() == last.Stamp() {
			continue
		}
		if beat.State == replica.Running && !n.mayBeOwnLateBeat(ctx, e, beat, began) {
			return errkind.Refuse("%s holds epoch %d of %s and %w: to replace it, let `holdfast sqlite follow` catch up with that epoch, then promote", e.Host, e.Number, n.Replica.URL(), ErrRunning)
		}
		if changed == nil && beat.State != replica.Stopped {
			n.Log.Info("waiting for another primary", "host", e.Host, "state", beat.State)
		}
		since, changed = time.Now(), ErrOvertaken
	}
	if err := cmp.Or(err, changed); err != nil {
		return err
	}
	return n.RequireSilent(ctx, e, beat)
}

// mayBeOwnLateBeat reports whether a new heartbeat may have left this host before it rebooted.
// To take it for that of a clone would turn the only complete file into a standby's.
func (n *Host) mayBeOwnLateBeat(ctx context.Context, e *replica.Epoch, beat replica.Heartbeat, watchedSince time.Time) bool {
	return e.Node == n.Dir.Node && time.Since(watchedSince) < 2*replica.RequestTimeout && n.RequireSilent(ctx, e, beat) == nil
}

// Claim takes the next epoch and holds it until settle is called. Unless it
// was started, settle abandons it, so that the old primary can continue.
func (n *Host) Claim(ctx context.Context, h replica.History, database string) (e *replica.Epoch, settle func(), err error) {
	if e, settle, err = n.ClaimAfterStop(ctx, h, database); err == nil {
		n.Replica.WriteHint(ctx, e)
	}
	return e, settle, err
}

// ClaimAfterStop is Claim without the request that alerts a running primary.
func (n *Host) ClaimAfterStop(ctx context.Context, h replica.History, database string) (e *replica.Epoch, settle func(), err error) {
	if e, err = n.Replica.Claim(ctx, h, database, n.Dir.Owner); err != nil {
		return nil, nil, err
	}
	n.Claims++
	release := n.Replica.HoldClaim(ctx, e)
	return e, func() {
		release()
		if !e.Started.IsZero() {
			return
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), replica.RequestTimeout)
		defer cancel()
		_ = n.Replica.Abandon(ctx, e) // otherwise the claim times out
	}, nil
}

// NextEpoch claims and starts an epoch for the local file. judged is what the
// file was compared with, or nil if we are the running primary.
func (n *Host) NextEpoch(ctx context.Context, h replica.History, database string, judged *plan.Evidence) (*replica.Epoch, error) {
	e, settle, err := n.Claim(ctx, h, database)
	if err != nil {
		return nil, err
	}
	defer settle()
	claimed := n.Clock()
	// Until the claim, another host could still start or resume an epoch.
	now, err := n.Replica.History(ctx)
	if err != nil {
		return nil, err
	}
	if now.Current == nil {
		return e, n.Replica.Start(ctx, e, nil)
	}
	if h.Current == nil || now.Current.Number != h.Current.Number {
		return nil, ErrOvertaken
	}
	if judged != nil {
		if err := n.confirmEvidence(ctx, e, now.Current, judged, claimed); err != nil {
			return nil, err
		}
	}
	parent, err := n.Replica.End(ctx, h.Current.Number)
	if err != nil {
		return nil, err
	}
	e.Forced = n.Force && judged != nil
	return e, n.Replica.Start(ctx, e, &parent)
}

// confirmEvidence waits for the last writer to be fenced, and checks that nothing was written since the file was judged.
func (n *Host) confirmEvidence(ctx context.Context, claim, current *replica.Epoch, judged *plan.Evidence, claimed failover.Instant) error {
	writer, _, err := n.Replica.LastWriter(ctx, current)
	if err != nil {
		return err
	}
	last, _, err := n.AwaitHandover(ctx, claim, writer, claimed, nil)
	if err != nil {
		return err
	}
	if writer.Instance != n.Dir.Owner.Instance {
		if err := n.confirmSuccession(ctx, current, writer, last); err != nil {
			return err
		}
	}
	beat, err := n.Replica.Heartbeat(ctx, judged.Current)
	if err == nil && (beat.Revision != judged.Beat.Revision || beat.TXID != judged.Beat.TXID || writer.Number > judged.Current.Number) {
		err = ErrOvertaken
	}
	return err
}

// confirmSuccession repeats JudgeFile after the claim, when the bucket's answer binds.
func (n *Host) confirmSuccession(ctx context.Context, current, writer *replica.Epoch, last replica.Heartbeat) error {
	s, err := n.ReadSuccession(ctx, writer, last)
	if err != nil {
		return err
	}
	switch right, err := n.JudgeFile(ctx, current, s); {
	case err != nil:
		return err
	case right != MayLead:
		return ErrOvertaken
	}
	return n.AwaitLinkLease(ctx, s)
}

// AwaitHandover returns the last heartbeat of the epoch that claim has fenced.
func (n *Host) AwaitHandover(ctx context.Context, claim, old *replica.Epoch, claimed failover.Instant, patience func(replica.Heartbeat) time.Duration) (replica.Heartbeat, failover.Verdict, error) {
	if old.Instance == n.Dir.Owner.Instance { // we hold that instance's lock
		beat, err := n.Replica.Heartbeat(ctx, old)
		return beat, failover.Safe, err
	}
	longWait := func(beat replica.Heartbeat) {
		n.Log.Info("waiting for a sign of life from the last primary, which had no other host", "host", old.Host, "patience", beat.Lease())
	}
	return n.Observer.AwaitHandover(ctx, claim, old, failover.Terms{Claimed: claimed, Patience: patience, AsHeard: n.AsHeard, Limit: handoverLimit, LongWait: longWait})
}
