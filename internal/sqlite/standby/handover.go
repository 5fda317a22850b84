package standby

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// fenceWriter returns once the last writer can acknowledge no further commit, as far as this host can bring that about.
// It fails unless this host may then take over. Every request follows the claim.
func (s *Standby) fenceWriter(ctx context.Context, claim *replica.Epoch, succession *failover.Succession, claimed failover.Instant, request Request) (right failover.Right, fenced bool, err error) {
	verdict := failover.Safe
	right = s.rightIn(*succession, request.AllowDataLoss)
	if request.automatic { // otherwise the primary may be stopping its application, whose last commits need this standby
		s.fence()
	}
	switch onlyLinkLease := right == failover.HasLog && succession.Beat.Lease() > 0; {
	case request.automatic && right == failover.NoRight:
		return right, false, errNotDue
	case !request.automatic && mutation.PromoteIgnoresTheLease.Active():
	case !request.automatic || !onlyLinkLease:
		if succession.Beat, verdict, err = s.AwaitHandover(ctx, claim, succession.Writer, claimed, request.patience); err != nil {
			return right, false, err
		}
	}
	s.fence()
	right = s.rightIn(*succession, request.AllowDataLoss)
	fenced = verdict == failover.Safe && !succession.LeaseIsOthers(s.Candidate(succession.Writer))
	err = s.requireRight(ctx, *succession, right, fenced, request)
	mayStillRun := succession.Beat.Alone() && succession.Beat.State != replica.Stopped && succession.Writer.Node != s.Dir.Node
	return right, fenced && !mayStillRun, err
}

func (s *Standby) fence() {
	if !mutation.StandbyConfirmsAfterItsClaim.Active() {
		s.Receiver.Fence()
	}
}

// requireRight fails for a takeover that nobody has asked for and that may lose commits, or leave a primary acknowledging them.
func (s *Standby) requireRight(ctx context.Context, succession failover.Succession, right failover.Right, fenced bool, request Request) error {
	old := succession.Writer
	switch {
	case request.automatic && !fenced:
		return errkind.Refuse("nothing stops the application on %s: run `holdfast sqlite run` there too, or promote by hand", old.Host)
	case right == failover.AllUploaded, right == failover.HasLog, right == failover.LogIsStored: // the gate holds any further commit
		return nil
	case request.Planned:
		return errUnconfirmed(old)
	case !fenced, right == failover.IsLone, succession.Beat.Alone():
		if err := s.RequireSilent(ctx, old, succession.Beat); err != nil {
			return err
		}
	}
	mustAsk := !request.automatic && !request.AtStart && !request.AllowDataLoss // a person is there to be told
	switch {
	case right == failover.NoRight, right == failover.IsLone && mustAsk:
		return errkind.Refuse("%s", s.ExplainLoss(succession))
	case right == failover.Asynchronous && !fenced && mustAsk:
		return errkind.Refuse("nothing shows that the application on %s has stopped, and what it commits after a takeover is lost. Power that host off, and add --allow-data-loss", old.Host)
	}
	return nil
}

func errUnconfirmed(old *replica.Epoch) error {
	return errkind.Refuse("%s did not confirm that every commit is replicated: see its log. Its uploads may have been too slow, "+
		"or a write transaction or an application outside --exec may still be running there", old.Host)
}
