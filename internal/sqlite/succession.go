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
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const successionPoll = 500 * time.Millisecond

// awaitStandby repeats check for as long as that waits. Meanwhile the standby takes over or stores its log, or a person gives its commits up.
func (l *loop) awaitStandby(ctx context.Context, check func(failover.Succession) (waits bool, err error)) error {
	n, h := l.node, l.history
	for waited := false; ; waited = true {
		writer, beat, err := n.host.Replica.LastWriter(ctx, h.Current)
		if err != nil {
			return err
		}
		s, err := n.host.ReadSuccession(ctx, writer, beat)
		if err != nil {
			return err
		}
		if waits, err := check(s); !waits {
			n.host.ReportWaiting(nil)
			return err
		}
		err = errors.New(n.host.ExplainLoss(s))
		if !waited {
			n.host.Log.Warn("waiting for the standby", "reason", err)
			n.host.Joined.Store(true)
			n.reportStarted()
		}
		n.host.ReportWaiting(err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case request := <-n.promotions:
			n.answerWhileWaiting(ctx, request, s)
		case <-time.After(successionPoll):
		}
		now, err := n.host.Replica.History(ctx)
		if err != nil {
			return err
		}
		if now.Current == nil || now.Current.Number != h.Current.Number {
			return host.ErrOvertaken
		}
	}
}

// answerWhileWaiting takes a person's consent, and answers once this host leads.
func (n *node) answerWhileWaiting(ctx context.Context, request standby.Request, s failover.Succession) {
	if !request.AllowDataLoss {
		request.Reply <- standby.FailedPromotion(errkind.Refuse("%s", n.host.ExplainLoss(s)))
		return
	}
	n.host.ConsentAfter = s.Writer
	go func() {
		ctx, cancel := context.WithTimeout(ctx, standby.SnapshotWait)
		defer cancel()
		var h health.Health
		err := wait.Until(ctx, 50*time.Millisecond, func() bool {
			h = n.host.CurrentHealth()
			return h.Role == replica.RolePrimary
		})
		if err != nil {
			request.Reply <- standby.FailedPromotion(errors.New("this host is not the primary yet: see its log"))
			return
		}
		request.Reply <- standby.Reply{Promotion: Promotion{
			Epoch: h.Epoch, Parent: replica.Position{Epoch: s.Writer.Number, TXID: s.Beat.TXID}, OldHost: s.Writer.Host,
			Through: s.Beat.Through, MaxLoss: time.Since(s.Beat.Through).Seconds(), Fenced: s.Writer.Node == n.host.Dir.Node, Supervised: n.host.Exec != "",
		}}
	}()
}

// requireFileMayLead ends the step if the file lacks commits that the standby has stored.
func (l *loop) requireFileMayLead(ctx context.Context) role.Outcome {
	h, current := l.host, l.history.Current
	if current == nil || current.Instance == h.Dir.Owner.Instance || h.Force {
		return role.Outcome{}
	}
	var right host.FileRight
	err := l.awaitStandby(ctx, func(s failover.Succession) (waits bool, err error) {
		right, err = h.JudgeFile(ctx, current, s)
		return right == host.AwaitsStandby, err
	})
	if err == nil && right == host.LacksTail {
		h.Log.Warn("local file may lack commits that the standby has")
		return role.Outcome{Event: role.Behind}
	}
	return role.Fail(err)
}

// requireRightToRestore is the check of a host that starts as the primary without a file of its own.
func (l *loop) requireRightToRestore(ctx context.Context) error {
	h := l.host
	if l.history.Current == nil {
		return nil
	}
	return l.awaitStandby(ctx, func(s failover.Succession) (waits bool, err error) {
		if failover.Judge(s, h.Candidate(s.Writer)) != failover.NoRight {
			return false, nil
		}
		if s.Standby.Current {
			return true, nil
		}
		return false, errkind.Refuse("other hosts have run this database, and %s on a host that runs `holdfast sqlite follow`", h.ExplainLoss(s))
	})
}
