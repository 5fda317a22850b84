package sqlite

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const successionPoll = 500 * time.Millisecond

// awaitStandby returns the result of check once that is no longer host.ErrAwaitsStandby. Meanwhile the standby
// takes over or stores its log, or a person gives its commits up. It returns host.ErrChanged after a new epoch.
func (n *node) awaitStandby(ctx context.Context, h replica.History, check func(failover.Succession) error) error {
	for waited := false; ; waited = true {
		writer, beat, err := n.Replica.LastWriter(ctx, h.Current)
		if err != nil {
			return err
		}
		s, err := n.ReadSuccession(ctx, writer, beat)
		if err != nil {
			return err
		}
		if err = check(s); !errors.Is(err, host.ErrAwaitsStandby) {
			n.ReportWaiting(nil)
			return err
		}
		if !waited {
			n.Log.Warn("waiting for the standby", "reason", err)
			n.Joined.Store(true)
			n.reportStarted()
		}
		n.ReportWaiting(err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case request := <-n.promotions:
			n.answerWhileWaiting(ctx, request, s)
		case <-time.After(successionPoll):
		}
		now, err := n.Replica.History(ctx)
		if err != nil {
			return err
		}
		if now.Current == nil || now.Current.Number != h.Current.Number {
			return host.ErrChanged
		}
	}
}

// answerWhileWaiting takes a person's consent, and answers once this host leads.
func (n *node) answerWhileWaiting(ctx context.Context, request standby.Request, s failover.Succession) {
	if !request.AllowDataLoss {
		request.Reply <- standby.FailedPromotion(errkind.Refuse("%s", n.ExplainLoss(s)))
		return
	}
	n.ConsentAfter = s.Writer
	go func() {
		ctx, cancel := context.WithTimeout(ctx, standby.SnapshotWait)
		defer cancel()
		var h health.Health
		err := wait.Until(ctx, 50*time.Millisecond, func() bool {
			h = n.CurrentHealth()
			return h.Role == replica.RolePrimary
		})
		if err != nil {
			request.Reply <- standby.FailedPromotion(errors.New("this host is not the primary yet: see its log"))
			return
		}
		request.Reply <- standby.Reply{Promotion: Promotion{
			Epoch: h.Epoch, Parent: replica.Position{Epoch: s.Writer.Number, TXID: s.Beat.TXID}, OldHost: s.Writer.Host,
			Through: s.Beat.Through, MaxLoss: time.Since(s.Beat.Through).Seconds(), Fenced: s.Writer.Node == n.Dir.Node, Supervised: n.Exec != "",
		}}
	}()
}

// requireFileMayLead makes a file a standby's if it lacks commits that the standby has stored, and then returns host.ErrChanged.
func (n *node) requireFileMayLead(ctx context.Context, h replica.History) error {
	if h.Current == nil || h.Current.Instance == n.Dir.Owner.Instance || n.Force {
		return nil
	}
	err := n.awaitStandby(ctx, h, func(s failover.Succession) error { return n.RequireFileMayLead(ctx, h.Current, s) })
	if !errors.Is(err, host.ErrLacksTail) {
		return err
	}
	n.Log.Warn("local file may lack commits that the standby has")
	if err := n.BecomeStandby(ctx); err != nil {
		return err
	}
	return host.ErrChanged
}

// requireRightToRestore is the check of a host that starts as the primary without a file of its own.
func (n *node) requireRightToRestore(ctx context.Context, h replica.History) error {
	if h.Current == nil {
		return nil
	}
	return n.awaitStandby(ctx, h, func(s failover.Succession) error {
		switch {
		case failover.Judge(s, n.Candidate(s.Writer)) != failover.NoRight:
			return nil
		case s.Standby.Current:
			return errkind.With(errors.New(n.ExplainLoss(s)), host.ErrAwaitsStandby)
		}
		return errkind.Refuse("other hosts have run this database, and %s on a host that runs `holdfast sqlite follow`", n.ExplainLoss(s))
	})
}

// resumeSession lets a standby that has restarted keep its primary running while the bucket is down.
func (n *node) resumeSession(ctx context.Context) bool {
	if n.Dir.Role != replica.RoleStandby {
		return false
	}
	resumed, err := n.Receiver.Resume(ctx, n.Dial, n.Dir.Node)
	if err != nil {
		n.Log.Warn("cannot continue the commit log, so the primary needs the bucket to go on", "error", err)
	}
	return resumed
}

// awaitBucketWhileNeeded keeps `follow` from exiting for want of the bucket while commits wait for it.
func (n *node) awaitBucketWhileNeeded(ctx context.Context) {
	for {
		_, err := n.Replica.History(ctx)
		n.ReportWaiting(err)
		if err == nil || !wait.Sleep(ctx, time.Second) || !n.Receiver.State().Named {
			return
		}
	}
}
