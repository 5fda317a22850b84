package host

import (
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// rejectedLog is a commit log that has failed its checks, and would do so again.
type rejectedLog struct {
	id    string
	cause error
}

// RejectLog remembers that the recorded standby's log has failed with err, unless another attempt may succeed. It reports whether it did.
func (n *Host) RejectLog(s failover.Succession, err error) bool {
	_, disagrees := errors.AsType[*commitlog.Disagreement](err)
	lasting := []error{commitlog.ErrUnchecked, commitlog.ErrUnaligned, commitlog.ErrDamaged}
	if !disagrees && !slices.ContainsFunc(lasting, func(e error) bool { return errors.Is(err, e) }) {
		return false
	}
	n.rejected.Store(&rejectedLog{s.Standby.Log, err})
	return true
}

func (n *Host) isRejected(s failover.Succession) bool {
	rejected := n.rejected.Load()
	return rejected != nil && rejected.id == s.Standby.Log
}

// Distrust returns why the recorded standby's log is known to be unusable, or nil.
func (n *Host) Distrust(s failover.Succession) error {
	id, own := s.Standby.Log, n.Receiver.State()
	switch {
	case id == "" || mutation.UnverifiedLogIsApplied.Active():
		return nil
	case id == own.Log && own.Dispute != nil:
		return own.Dispute
	case id == own.Log && own.Unchecked:
		return commitlog.ErrUnchecked
	case n.isRejected(s):
		return n.rejected.Load().cause
	}
	return nil
}

// ExplainUnusableLog is ExplainLoss for a current standby's log that fails with cause.
func (n *Host) ExplainUnusableLog(s failover.Succession, cause error) string {
	if s.Writer.Node == n.Dir.Node && n.Dir.Role != replica.RoleStandby {
		return fmt.Sprintf("this host may have lost its last commits, and the commit log of %s cannot be used: %v. To go on from this host's file, run `%s` here", s.Standby.Host, cause, n.ConsentCommand())
	}
	text := fmt.Sprintf("the commit log cannot be used: %v. Start %s, whose file has its commits. To go on from the bucket's state and give up the %s, power that host off and run `%s`",
		cause, s.Writer.Host, lastCommits(s), n.ConsentCommand())
	if errors.Is(cause, commitlog.ErrUnchecked) {
		text += ". Add --apply-log to keep them if the result passes an integrity check"
	}
	return text
}
