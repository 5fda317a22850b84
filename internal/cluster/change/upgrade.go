package change

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// A major upgrade has two commit points, each one write to the cluster state. The first replaces
// the primary's data directory. The second admits clients. Before the first, a rollback restarts
// the old primary. Between them, it promotes the keeper.

// CheckUpgrade refuses an upgrade that r does not allow.
func CheckUpgrade(r cluster.ClusterState) error {
	for _, n := range r.Nodes {
		switch {
		case r.Upgrade.Active():
			return errors.New("a major upgrade is in progress: see `holdfast status`")
		case r.Rollback.Active():
			return errors.New(cluster.RollbackInProgress)
		case n.Fenced:
			return fmt.Errorf("%s is fenced: run `holdfast unfence %[1]s` first", n.ID)
		case n.Leaving || n.Reinit || n.Rebuild || n.Voter == 0:
			return fmt.Errorf("%s is joining, leaving or being rebuilt: wait until `holdfast status` shows a healthy cluster", n.ID)
		}
	}
	switch standbys := len(standbysOf(r)); {
	case r.Electing() || r.InS(r.Primary):
		return errors.New("a failover is in progress: wait until `holdfast status` shows a healthy cluster")
	case standbys > 0 && len(r.S) == 0 || r.Mode == cluster.Required && len(r.S) < r.WantK:
		return errors.New("too few standbys are synchronous: wait until `holdfast status` shows a healthy cluster")
	}
	return nil
}

// Checked is what the checks before an upgrade have covered.
type Checked struct {
	Primary cluster.Member
	Major   int
	Members []cluster.NodeID // those with a data directory of that version
}

// BeginUpgrade stops the primary.
func BeginUpgrade(r *cluster.ClusterState, checked Checked, to cluster.Release) error {
	if r.Upgrade.Phase == cluster.UpgradeStopping && r.Upgrade.To == to && r.Primary == checked.Primary {
		return nil // an earlier attempt of this write was committed
	}
	if err := CheckUpgrade(*r); err != nil {
		return err
	}
	if r.Primary != checked.Primary {
		return errors.New("the primary has changed since the checks: run the command again")
	}
	for _, n := range r.Nodes { // a directory from an earlier attempt would pass for one of the new version
		if !n.Witness && !slices.Contains(checked.Members, n.ID) {
			return fmt.Errorf("%s has no data directory of the present version yet: wait until `holdfast status` shows a healthy cluster", n.ID)
		}
	}
	r.Upgrade = cluster.Upgrade{From: r.Release, To: to, Epoch: r.Epoch}
	r.Upgrade.From.Major = checked.Major
	setFenced(r, r.Primary.Node, true)
	enter(r, cluster.UpgradeStopping)
	return nil
}

// UpgradeFacts is what one agent observes during an upgrade.
type UpgradeFacts struct {
	Self    cluster.NodeID
	Members []UpgradeMember // those that answer, with this one
	Now     time.Time
	Open    bool // this node accepts writes

	OffersLinks bool // this node keeps the files with which standbys link
}

// trackedFacts adds what an UpgradeTracker remembers.
type trackedFacts struct {
	UpgradeFacts

	Prepared  bool       // this agent process began the upgrade
	Converted *Converted // the result of Convert
	Analyzed  bool       // Analyze has ended
	Failure   string     // why a task failed, or that the operator aborts

	PrimarySilent bool // for longer than a restart of its agent takes
	Restarted     bool // the phase has lasted that long, so silent or failing members are not just restarting
	Overdue       bool // the phase has lasted longer than a shutdown takes
	Expired       bool // the phase has lasted longer than the slowest shutdown may take
	Mutation      cluster.Mutation
}

// UpgradeMember is an agent's report.
type UpgradeMember struct {
	Node     cluster.NodeID
	Version  uint64 // of the cluster state on which it acts
	Busy     bool   // it is starting, stopping or rebuilding Postgres
	Failing  bool   // its last clone failed, or it cannot lead
	Cloning  bool   // it copies all data
	Flushing bool   // it runs FlushReplay
	Postgres cluster.Postgres
}

// Converted is a flushed data directory of the new version that has never had a client.
type Converted struct {
	Incarnation cluster.Incarnation
	History     []cluster.Branch
	System      string
	OldSystem   string
}

const noTask Step = ""

// advanceUpgrade enters the next phase if the facts allow that, or returns the present one's task.
func advanceUpgrade(r *cluster.ClusterState, f trackedFacts) Step {
	switch r.Upgrade.Phase {
	case cluster.UpgradeStopping, cluster.UpgradeConverting:
		return advanceOld(r, f)
	case cluster.UpgradeCloning:
		advanceCloning(r, f)
	case cluster.UpgradeRollingBack:
		advanceRollback(r, f)
	case cluster.UpgradeAnalyzing:
		if f.Self != r.Primary.Node || r.Electing() {
			break
		} else if !f.Analyzed {
			return Analyze
		}
		r.Upgrade.Reason = f.Failure
		enter(r, cluster.UpgradeDone)
	}
	return noTask
}

// advanceOld covers the phases in which the old data directory is the primary's.
func advanceOld(r *cluster.ClusterState, f trackedFacts) Step {
	u, mine := &r.Upgrade, f.Self == r.Primary.Node
	primary, stopped := f.settled(*r, r.Primary.Node)
	stopped = stopped && primary.Incarnation == r.Primary.Incarnation && !primary.AtLeast
	keeper, kept := chooseKeeper(*r, f, primary)
	why := f.Failure
	switch {
	case why != "":
	case r.Epoch != u.Epoch:
		why = "a failover interrupted it"
	case !mine && f.PrimarySilent:
		why = "the primary became unreachable"
	case !mine && u.Phase == cluster.UpgradeConverting:
		return FlushReplay
	case !mine:
		return noTask
	case !f.Prepared:
		why = "the primary's agent was restarted"
	case u.Phase == cluster.UpgradeConverting && f.Converted == nil:
		return Convert
	case u.Phase == cluster.UpgradeConverting && !f.Expired && standbyFlushes(*r, f):
		return noTask // it would have to clone, which takes longer
	case u.Phase == cluster.UpgradeConverting:
		old := cluster.Postgres{History: r.Chain, End: u.End}
		if u.Keeper, kept = chooseKeeper(*r, f, old); kept {
			commitUpgrade(r, f)
			return noTask
		}
		why = "no standby with the old data is reachable any more"
	case stopped && kept:
		r.LastTimeline = max(r.LastTimeline, r.Timeline) + 1
		u.Keeper, u.End, u.Chain, u.Timeline = keeper, primary.End, r.Chain, r.LastTimeline
		enter(r, cluster.UpgradeConverting)
		return noTask
	case f.Overdue:
		why = "the primary did not stop in time, or no standby received its last WAL"
	default:
		return noTask
	}
	setFenced(r, r.Primary.Node, false)
	endRollback(r, why)
	return noTask
}

func standbyFlushes(r cluster.ClusterState, f trackedFacts) bool {
	return slices.ContainsFunc(standbysOf(r), func(n cluster.Node) bool {
		m, _ := f.member(n.ID)
		return m.Flushing
	})
}

// chooseKeeper finds a standby that could replace a primary that has stopped. A cluster without
// standbys needs none.
func chooseKeeper(r cluster.ClusterState, f trackedFacts, primary cluster.Postgres) (keeper cluster.Member, ok bool) {
	standbys := standbysOf(r)
	for _, n := range standbys {
		m, _ := f.member(n.ID)
		pg, member := m.Postgres, cluster.Member{Node: n.ID, Incarnation: m.Postgres.Incarnation}
		whole := pg.End == primary.End && TimelineOf(pg) == TimelineOf(primary) || f.Mutation.Is(cluster.KeeperBehind)
		// A member of S is never rebuilt.
		if r.InS(member) && whole && CheckSurvivor(pg) == nil && !pg.Primary && !pg.SelfPromoted && !pg.AtLeast && !n.NoFailover {
			keeper = member
		}
	}
	return keeper, keeper.Node != "" || len(standbys) == 0
}

// commitUpgrade elects the converted data directory.
func commitUpgrade(r *cluster.ClusterState, f trackedFacts) {
	u, c := &r.Upgrade, f.Converted
	u.To.System, u.To.FirstSystem = c.System, cmp.Or(u.From.FirstSystem, c.OldSystem)
	if u.From.System != "" {
		u.To.Preceding = u.From.Major
	}
	chain := slices.Clone(c.History)
	for i := range chain {
		chain[i].Epoch = r.Epoch
	}
	chain[len(chain)-1].Epoch++
	r.Release = u.To
	setFenced(r, r.Primary.Node, false)
	elect(r, cluster.Member{Node: r.Primary.Node, Incarnation: c.Incarnation}, chain, f.Now)
	setFenced(r, u.Keeper.Node, canSpareKeeper(*r, f))
	enter(r, cluster.UpgradeCloning)
}

// elect starts an epoch in which only primary may lead.
func elect(r *cluster.ClusterState, primary cluster.Member, chain []cluster.Branch, now time.Time) {
	last := chain[len(chain)-1]
	r.Epoch++
	r.Named, r.Primary, r.Chain, r.Timeline, r.LastTimeline = r.Epoch, primary, chain, last.Timeline, max(r.LastTimeline, last.Timeline)
	r.S, r.K, r.Degraded = nil, 0, cluster.Degraded{LSN: last.Fork, Wall: time.Duration(now.UnixNano())}
	for i := range r.Nodes {
		r.Nodes[i].Reinit, r.Nodes[i].Rebuild = false, false // they concerned the former data directories
	}
}

// canSpareKeeper reports whether the keeper can wait, so that the way back lasts and other clones finish sooner.
func canSpareKeeper(r cluster.ClusterState, f trackedFacts) bool {
	others := 0
	for _, n := range standbysOf(r) {
		if m, ok := f.member(n.ID); ok && !m.Failing && n.ID != r.Upgrade.Keeper.Node {
			others++
		}
	}
	return !r.CrossZone && others >= StandbysToAdmit(r)
}

// StandbysToAdmit is how many standbys must have the new version before the primary admits clients.
func StandbysToAdmit(r cluster.ClusterState) int {
	if r.Mode == cluster.Required {
		return r.WantK
	}
	return 1
}

func advanceCloning(r *cluster.ClusterState, f trackedFacts) {
	u, mine := &r.Upgrade, f.Self == r.Primary.Node
	primary, _ := f.member(r.Primary.Node)
	why := f.Failure
	switch {
	case r.Electing():
		return
	case why != "":
	case len(r.S) > 0 || len(standbysOf(*r)) == 0 || f.Mutation.Is(cluster.AdmitsBeforeCopy):
		setFenced(r, u.Keeper.Node, false)
		u.Keeper, u.Chain = cluster.Member{}, nil
		enter(r, cluster.UpgradeAnalyzing)
		return
	case !mine && f.PrimarySilent:
		why = "the primary became unreachable before it had a standby"
	case mine && primary.Version >= u.Since && (primary.Failing || primary.Postgres.NeedsClone):
		why = "the new version does not start on the primary"
	}
	if keeper, _ := f.member(u.Keeper.Node); why != "" && hasOldData(keeper, u.Keeper) {
		u.Reason = why
		setFenced(r, u.Keeper.Node, true)
		enter(r, cluster.UpgradeRollingBack)
	} else if mine && (f.Restarted && !canSpareKeeper(*r, f) || keeperIsFaster(*r, f)) {
		setFenced(r, u.Keeper.Node, false)
	}
}

// advanceRollback promotes the keeper once it is certain not to replace its data directory.
func advanceRollback(r *cluster.ClusterState, f trackedFacts) {
	u := &r.Upgrade
	keeper, answers := f.member(u.Keeper.Node)
	_, settled := f.settled(*r, u.Keeper.Node)
	n, listed := r.Node(u.Keeper.Node)
	switch {
	case !listed || n.Leaving || settled && !hasOldData(keeper, u.Keeper) || !answers && f.Self == r.Primary.Node:
		u.Reason = ""
		setFenced(r, u.Keeper.Node, false)
		enter(r, cluster.UpgradeCloning)
	case settled || f.Mutation.Is(cluster.RollbackUnfenced):
		fork := cluster.Branch{Epoch: r.Epoch + 1, Timeline: r.LastTimeline + 1, Fork: u.End}
		r.Release = u.From
		setFenced(r, u.Keeper.Node, false)
		elect(r, u.Keeper, append(slices.Clone(u.Chain), fork), f.Now)
		endRollback(r, u.Reason)
	}
}

func hasOldData(m UpgradeMember, keeper cluster.Member) bool {
	return keeper.Incarnation != 0 && m.Postgres.Made == keeper.Incarnation && (m.Postgres.Exists || m.Postgres.OtherMajor)
}

func endRollback(r *cluster.ClusterState, why string) {
	r.Upgrade = cluster.Upgrade{From: r.Upgrade.From, To: r.Upgrade.To, Epoch: r.Upgrade.Epoch, Reason: why}
	enter(r, cluster.UpgradeRolledBack)
}

// MayDiscardConversion reports whether a node may delete the data directory beside its own: no
// write that elects it has been committed, or can be. r must come from a linearizable read.
func MayDiscardConversion(r cluster.ClusterState, converted cluster.Incarnation) bool {
	return r.Upgrade.Phase != cluster.UpgradeStopping && r.Upgrade.Phase != cluster.UpgradeConverting && r.Primary.Incarnation != converted
}

func enter(r *cluster.ClusterState, p cluster.UpgradePhase) {
	r.Upgrade.Phase, r.Upgrade.Since = p, r.Version+1
}

func setFenced(r *cluster.ClusterState, id cluster.NodeID, fenced bool) {
	for i := range r.Nodes {
		if r.Nodes[i].ID == id {
			r.Nodes[i].Fenced = fenced
		}
	}
}

// standbysOf returns the members that can be synchronous.
func standbysOf(r cluster.ClusterState) []cluster.Node {
	return slices.DeleteFunc(slices.Clone(r.Nodes), func(n cluster.Node) bool { return n.Witness || n.Reader || n.Leaving || n.ID == r.Primary.Node })
}

func (f UpgradeFacts) member(id cluster.NodeID) (UpgradeMember, bool) {
	if i := slices.IndexFunc(f.Members, func(m UpgradeMember) bool { return m.Node == id }); i >= 0 {
		return f.Members[i], true
	}
	return UpgradeMember{}, false
}

// settled reports whether a member that the present phase fences is down, and will stay so.
func (f UpgradeFacts) settled(r cluster.ClusterState, id cluster.NodeID) (cluster.Postgres, bool) {
	m, ok := f.member(id)
	return m.Postgres, ok && m.Version >= r.Upgrade.Since && !m.Busy && !m.Postgres.Running
}
