package change

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// A rollback has one commit point: the write that elects the restored copies in place of the
// primary's and the synchronous standbys' data directories. Before it, any failure reopens the old
// state. After it, the core promotes the primary's copy as after an election.

// Steps of a rollback. SaveCarried and FinishArchive start a task; see RollbackTracker.CarriedSaved and TaskEnded.
const (
	SaveCarried   Step = "save-carried"   // read the logins and sequences, and store them on each member that has a copy
	FinishArchive Step = "finish-archive" // upload the stopped primary's last WAL, and record where it ends
	SwapCopy      Step = "swap-copy"      // the restored copy becomes the data directory

	WithdrawCopy    Step = "withdraw-copy"     // report no copy from now on
	CheckCopyUnused Step = "check-copy-unused" // read the cluster state, and fail unless MayDiscardCopy
	ForgetCopy      Step = "forget-copy"       // remove the record that it is complete
	RemoveCopy      Step = "remove-copy"
)

// InstallCopy is for an agent that has read that its copy is elected. ResumeRebuild does the rest.
func InstallCopy() []Step { return []Step{StopPostgres, SavePending, Restart} }

// DiscardCopy removes a restored copy. A rollback that begins after the read finds it withdrawn,
// so none can elect it.
func DiscardCopy(m cluster.Mutation) []Step {
	steps := []Step{WithdrawCopy, CheckCopyUnused, ForgetCopy, RemoveCopy}
	if m.Is(cluster.DiscardsOfferedCopy) {
		return without(steps, WithdrawCopy)
	}
	return steps
}

// MayDiscardCopy reports whether a member may delete its copy. r must come from a linearizable read.
func MayDiscardCopy(r cluster.ClusterState, restored cluster.Member) bool {
	return !slices.Contains(r.Rollback.Copies, restored)
}

// CheckRollback refuses a rollback that r does not allow.
func CheckRollback(r cluster.ClusterState) error {
	primary, _ := r.Node(r.Primary.Node)
	switch {
	case r.Rollback.Active():
		return errors.New(cluster.RollbackInProgress)
	case r.Upgrade.Active():
		return errors.New(cluster.UpgradeInProgress)
	case primary.Fenced:
		return errors.New("the primary is stopped: run `holdfast cluster start` first")
	case r.Electing() || r.InS(r.Primary):
		return errors.New("a failover is in progress: wait until `holdfast status` shows a primary that accepts writes")
	}
	for _, m := range r.S {
		if n, _ := r.Node(m.Node); n.Leaving || n.Reinit || n.Rebuild {
			return fmt.Errorf("%s is leaving or about to be rebuilt: wait until `holdfast status` no longer shows it as synchronous", m.Node)
		}
	}
	return nil
}

// NeedsCopy reports whether a rollback cannot do without a member's copy. With the copies of the
// primary and all synchronous standbys, commits stay as well protected as before. Any other member
// without one is rewound or rebuilt afterwards.
func NeedsCopy(r cluster.ClusterState, node cluster.NodeID) bool {
	return node == r.Primary.Node || slices.ContainsFunc(r.S, func(m cluster.Member) bool { return m.Node == node })
}

// RollbackConsent is what an operator has confirmed. Like Consent, it is never stored.
type RollbackConsent struct {
	After   uint64 // Rollback.Since when the operator was shown the copy
	Target  string
	To      cluster.Point
	History []cluster.Branch // of To
	Copies  []cluster.Member // those that end at To
	Highest cluster.Timeline // in the archive
	// OldValues leaves logins and sequences as they were at To.
	OldValues bool

	Mutation cluster.Mutation
}

// BeginRollback stops writes on the primary, which is self. It is fenced once there is nothing to carry forward.
func BeginRollback(r *cluster.ClusterState, self cluster.Member, c RollbackConsent) error {
	i := slices.IndexFunc(c.Copies, func(m cluster.Member) bool { return m.Node == self.Node })
	if i < 0 {
		return fmt.Errorf("%s has no restored copy: run the command again", self.Node)
	}
	copies := slices.Concat(c.Copies[i:i+1], c.Copies[:i], c.Copies[i+1:])
	if r.Rollback.Phase == cluster.RollbackStopping && slices.Equal(r.Rollback.Copies, copies) {
		return nil // an earlier attempt of this write was committed
	}
	if err := CheckRollback(*r); err != nil {
		return err
	}
	if r.Rollback.Since != c.After && !c.Mutation.Is(cluster.RollbackConsentStays) {
		return errors.New("another rollback has run since this one was shown: check `holdfast status`, and run the command again")
	}
	if r.Primary != self {
		return errors.New("the primary has changed: run the command again")
	}
	for _, m := range r.S {
		if _, ok := copyOf(copies, m.Node); !ok {
			return fmt.Errorf("the synchronous standby %s has no restored copy: run the command again", m.Node)
		}
	}
	if _, common, _ := cluster.Locate(r.Chain, c.History, c.To.End); common == 0 {
		return errors.New("the archive shares no history with the cluster: see `holdfast status`")
	}
	r.Rollback = cluster.Rollback{Phase: cluster.RollbackStopping, Since: r.Version + 1, Epoch: r.Epoch, Target: c.Target, To: c.To, History: c.History, Copies: copies}
	r.LastTimeline = max(r.LastTimeline, r.Timeline, c.Highest)
	setFenced(r, self.Node, c.OldValues)
	return nil
}

func copyOf(copies []cluster.Member, node cluster.NodeID) (cluster.Member, bool) {
	if i := slices.IndexFunc(copies, func(m cluster.Member) bool { return m.Node == node }); i >= 0 {
		return copies[i], true
	}
	return cluster.Member{}, false
}

// commitRollback elects the copies on a new timeline. The same nodes stay synchronous: they all
// have every commit that is kept, so the promotion quorum holds from this write on.
func commitRollback(r *cluster.ClusterState, givenUp cluster.Point, now time.Time, m cluster.Mutation) {
	b := &r.Rollback
	_, common, _ := cluster.Locate(r.Chain, b.History, b.To.End)
	chain := slices.Concat(r.Chain[:common], b.History[common:], []cluster.Branch{{Timeline: r.LastTimeline + 1, Fork: b.To.End}})
	for i := common; i < len(chain); i++ {
		chain[i].Epoch, chain[i].Rollback = r.Epoch, !m.Is(cluster.RollbackUnmarked)
	}
	r.Epoch++
	r.LastTimeline++
	chain[len(chain)-1].Epoch = r.Epoch
	r.Named, r.Primary, r.Timeline, r.Chain = r.Epoch, b.Copies[0], r.LastTimeline, chain

	r.S = slices.Clone(r.S)
	for i, old := range r.S {
		r.S[i], _ = copyOf(b.Copies, old.Node)
	}
	if len(r.S) == 0 {
		r.Degraded = cluster.Degraded{LSN: b.To.End, Wall: time.Duration(now.UnixNano())}
	}
	setFenced(r, r.Primary.Node, false)
	b.Phase, b.History, b.GivenUp = cluster.RollbackStarting, nil, givenUp
}

// abandonRollback reopens the old state. The copies stay for another attempt.
func abandonRollback(r *cluster.ClusterState, why string) {
	b := &r.Rollback
	setFenced(r, b.Copies[0].Node, false)
	b.Phase, b.Reason, b.History, b.Copies = cluster.RollbackAbandoned, why, nil, nil
}

// ReportRollback records that the command has printed the outcome of the rollback that began at
// since. Until then, the same command continues that one and does not begin another.
func ReportRollback(r *cluster.ClusterState, since uint64) {
	if b := &r.Rollback; b.Since == since && b.Committed() {
		b.Reported = true
	}
}
