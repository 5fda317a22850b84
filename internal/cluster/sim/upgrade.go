package sim

import (
	"cmp"
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file models a major upgrade. The decisions and their order are those of package change.

const (
	firstMajor = 15

	upgradeSilence = 5 * time.Second
	upgradeOverdue = 4 * time.Second
)

// upgradeState is what a host keeps for major upgrades.
type upgradeState struct {
	version cluster.Release
	elected cluster.Incarnation // the converted directory that version elects
	staged  *postgres           // beside the data directory, sharing its files
	spoiled bool                // the old directory has run since, so staged is unusable
	sound   cluster.Incarnation // the directory at the last switch, unless it had known damage
	linkSet *linkSet

	job upgradeJob
}

// upgradeJob is in the agent's memory.
type upgradeJob struct {
	change.UpgradeTracker
	beginning bool // `holdfast upgrade` is writing the first phase
	cloning   bool
	flushing  bool
}

func newUpgradeJob(m cluster.Mutation) upgradeJob {
	return upgradeJob{UpgradeTracker: change.UpgradeTracker{Silence: upgradeSilence, Overdue: upgradeOverdue, Mutation: m}}
}

func majorOf(r cluster.Release) int { return cmp.Or(r.Major, firstMajor) }

// otherMajor reports whether the node's programs cannot run its data directory.
func (n *node) otherMajor() bool {
	return n.pg.exists && cmp.Or(n.pg.major, firstMajor) != majorOf(n.version)
}

// requestUpgrade is `holdfast upgrade`, which runs on the primary.
func (n *node) requestUpgrade() {
	if !n.st.View().Open || n.job.beginning || !n.job.Idle() || n.staged != nil {
		return
	}
	checked := change.Checked{Primary: cluster.Member{Node: n.id, Incarnation: n.pg.inc}, Major: majorOf(n.version)}
	n.job.beginning = true
	n.call(append(n.hostsOf(n.roster.Hosts), n), func(o *node) {
		if o.look().Exists && majorOf(o.version) == checked.Major {
			checked.Members = append(checked.Members, o.id)
		}
	}, func() {
		n.update(func(r *cluster.ClusterState) error {
			return change.BeginUpgrade(r, checked, cluster.Release{Major: checked.Major + 1})
		}, func(r cluster.ClusterState, err error) {
			n.job.beginning = false
			if err == nil {
				n.job.Begin(r.Upgrade)
			}
		})
	})
}

// switchRelease restarts the agent with the programs of r.
func (n *node) switchRelease(r cluster.ClusterState) {
	n.w.logf("%s: switches to version %d", n.id, majorOf(r.Release))
	sound := n.soundDirectory()
	n.executeOffline(change.SwitchRelease(n.w.sch.Mutation), func(step change.Step, next func()) {
		switch step {
		case change.StopPostgres:
			n.stopForRelease()
		case change.SaveRelease:
			n.version, n.elected, n.sound = r.Release, r.Primary.Incarnation, sound
		default:
			n.unknownStep(step)
		}
		next()
	})
}

// installConversion runs when an agent starts.
func (n *node) installConversion() {
	if n.pg.running && n.otherMajor() {
		n.w.fail("%s runs a Postgres of another version than its agent's programs", n.id)
	}
	if n.staged == nil || n.staged.inc != n.elected {
		return
	}
	if n.spoiled {
		n.w.fail("%s installs a converted directory whose files the old version has changed", n.id)
	}
	old := n.pg
	n.pg, n.staged = *n.staged, nil
	n.pg.instance, n.pg.made, n.pg.durSSN, n.pg.permit = n.w.uid(), old.made+1, old.durSSN, old.permit
	n.disk.Incarnation = n.pg.inc
}

// driveUpgrade runs in every agent beside the core.
func (n *node) driveUpgrade() {
	again := func() { n.tell(200, n.driveUpgrade) }
	if v := n.st.View(); !v.ClusterState.Upgrade.Active() && n.staged == nil && n.job.Idle() {
		again()
		return
	}
	f := change.UpgradeFacts{Self: n.id, Now: n.w.wall(), Open: n.st.View().Open, OffersLinks: n.linkSet != nil}
	n.call(append(n.hostsOf(n.roster.Hosts), n), func(o *node) {
		if v := o.st.View(); v.Known && !o.starting && admitEachOther(n, o) {
			f.Members = append(f.Members, change.UpgradeMember{Node: o.id, Version: v.ClusterState.Version, Busy: v.Busy, Cloning: o.job.cloning, Flushing: o.job.flushing, Postgres: o.look(),
				Failing: o.cannotClone || slices.Contains(v.Alarms, alarm.CannotLead)})
		}
	}, func() {
		n.readState(func(r cluster.ClusterState, ok bool) {
			if !ok || n.job.beginning {
				again()
				return
			}
			next := n.advanceUpgrade(r, f)
			if reflect.DeepEqual(next, r) {
				again()
				return
			}
			n.proposeState(r, next, func(x cluster.ProposeDone) {
				if !n.interrupted() {
					n.deliver(cluster.Applied{Version: x.ClusterState.Version, Epoch: x.ClusterState.Epoch})
					again()
				}
			})
		})
	})
}

func (n *node) advanceUpgrade(r cluster.ClusterState, f change.UpgradeFacts) cluster.ClusterState {
	if n.staged != nil && change.MayDiscardConversion(r, n.staged.inc) {
		n.staged = nil
	}
	next := r.Clone()
	for _, step := range n.job.Advance(&next, f) {
		switch step {
		case change.CancelTask, change.ResumeProxies: // a task may end before it is cancelled, and there are no proxies
		case change.Convert:
			n.convert(r.Upgrade)
		case change.FlushReplay:
			n.flushReplay(r.Upgrade)
		case change.Analyze:
			n.tell(n.w.lifecycleRnd.between(0, 300), func() {
				result := change.TaskResult{Of: r.Upgrade, Open: n.st.View().Open}
				if !result.Open {
					result.Failure = "cannot connect"
				}
				n.job.TaskEnded(result)
			})
		default:
			n.unknownStep(step)
		}
	}
	return next
}

// convert is pg_upgrade. The new directory has the same commits on a new timeline.
func (n *node) convert(u cluster.Upgrade) {
	p, next := &n.pg, &postgres{exists: true, inc: cluster.Incarnation(n.w.uid()), major: u.To.Major, primaryD: true, controlTL: u.Timeline}
	n.steps(func() {
		if p.running || p.starting || !p.exists || n.diskFull {
			return
		}
		set := newLinkSet(p, next.inc)
		p.append(rec{tl: n.tl(), uid: n.w.uid()}) // it starts and stops the old server
		p.durable, p.replayed = len(p.wal), len(p.wal)
		for _, x := range p.wal {
			next.append(rec{tl: 1, uid: x.uid})
		}
		next.append(rec{tl: u.Timeline, uid: n.w.uid()})
		next.durable, next.replayed = len(next.wal), len(next.wal)
		n.staged, n.spoiled = next, false
		set.wal, n.linkSet = slices.Clone(next.wal), set
	}, func() {
		n.tell(n.w.lifecycleRnd.between(0, 2500), func() {
			result := change.TaskResult{Of: u, Failure: "pg_upgrade failed"}
			if n.staged == next {
				result = change.TaskResult{Of: u, Converted: &change.Converted{Incarnation: next.inc, History: next.hist, System: strconv.Itoa(int(next.inc)), OldSystem: "1"}}
			}
			n.job.TaskEnded(result)
		})
	})
}

// holdsAllAcks reports whether p is a data directory with every acknowledged commit.
func (w *World) holdsAllAcks(p *postgres) bool {
	return p != nil && p.exists && !slices.ContainsFunc(w.truth.acks, func(a ack) bool { return !p.holds(a.lsn, a.uid) })
}

// checkUpgradeStep checks a committed write.
func (w *World) checkUpgradeStep(old, now cluster.ClusterState) {
	was, u := old.Upgrade, now.Upgrade
	if was.Phase == u.Phase {
		return
	}
	w.logf("state: upgrade %s %s", u.Phase, u.Reason)
	primary, keeper := w.find(now.Primary.Node), w.find(u.Keeper.Node)
	switch {
	case was.Phase == cluster.UpgradeConverting && u.Phase == cluster.UpgradeCloning:
		if primary.pg.exists && !w.holdsAllAcks(primary.staged) {
			w.fail("the upgrade elects a directory that lacks acknowledged commits")
		}
		if keeper != nil && keeper.pg.inc == u.Keeper.Incarnation && keeper.pg.durable != int(u.End) {
			w.fail("the keeper %s has WAL up to %d, not %d", keeper.id, keeper.pg.durable, u.End)
		}
	case was.Phase == cluster.UpgradeRollingBack && u.Phase == cluster.UpgradeRolledBack && primary.pg.exists && primary.pg.major == u.To.Major:
		w.fail("the rollback elects %s, which has replaced its old data", primary.id)
	case u.Phase == cluster.UpgradeAnalyzing && len(now.S) == 0 && slices.ContainsFunc(now.Nodes, func(n cluster.Node) bool {
		return n.ID != now.Primary.Node && !n.Witness && !n.Reader && !n.Leaving
	}):
		w.fail("the upgrade admits clients to the only copy")
	}
}

// checkKeepsOldData runs before a clone replaces or deletes n's directory.
func (w *World) checkKeepsOldData(n *node, replaced bool) {
	r, self := w.state(), cluster.Member{Node: n.id, Incarnation: n.pg.inc}
	switch {
	case !n.pg.exists || n.rival():
	case r.Primary == self:
		w.fail("%s replaces the directory that a rollback has elected", n.id)
	case !replaced && r.Upgrade.Keeper == self && r.Upgrade.RejectsClients():
		w.fail("the keeper %s deletes the old data before there is a second copy", n.id)
	}
}

// checkUpgradeEnds checks that an upgrade finishes or rolls back after the faults.
func (w *World) checkUpgradeEnds() {
	for end := w.now + calmLimit; w.broken == "" && w.state().Upgrade.Active(); w.until(w.now + 500) {
		e := w.outageExcuse()
		if e != "" {
			w.excuse(e)
			return
		}
		if w.now >= end {
			w.fail("the upgrade stays in phase %s although faults are over: %s", w.state().Upgrade.Phase, w.why())
		}
	}
}

// upgradeFaults are mixed into every upgrade schedule.
var upgradeFaults = []string{"power-off", "power-off", "power-primary", "power-primary", "power-all", "kill-agent", "kill-agent", "kill-postgres", "isolate", "isolate-primary", "cut",
	"freeze-host", "freeze-agent", "wipe", "switchover", "fence", "reinit", "leave", "cluster-stop", "no-clone", "interrupt", "abort-upgrade", "abort-upgrade", "upgrade"}

// generateUpgrade makes a schedule around one or two major upgrades.
func generateUpgrade(seed uint64) Schedule {
	r := random{s: seed}
	s := Schedule{Seed: seed, Nodes: []int{3, 3, 3, 5}[r.n(4)], K: 1, Loss: []float64{0, 0, 0.02}[r.n(3)], Slow: []float64{0, 0, 0.02}[r.n(3)]}
	s.Witness = r.chance(0.3)
	s.Reader = s.Nodes == 5 && !s.Witness && r.chance(0.5)
	if r.chance(0.2) {
		s.Mode, s.K = cluster.Required, 1+r.n(s.Nodes/2)
	}
	at := r.between(2500, 6000)
	s.Faults = []Fault{{At: at, What: "upgrade"}, {At: at + r.between(9000, 20000), What: "upgrade"}}
	if r.chance(0.4) {
		s.Faults = append(s.Faults, Fault{At: at, What: "interrupt", Node: r.n(2) * r.n(s.Nodes), To: r.n(9), For: r.between(300, 12000)})
	}
	if r.chance(0.3) {
		s.Faults = append(s.Faults, Fault{At: at + r.between(2000, 7000), What: "abort-upgrade", Node: r.n(s.Nodes)})
	}
	s.addInterruptions(at, int(seed/21)%s.Nodes, 8)
	for range r.n(5) {
		s.Faults = append(s.Faults, Fault{At: at + r.between(-500, 7000), What: upgradeFaults[r.n(len(upgradeFaults))], Node: r.n(s.Nodes), To: r.n(s.Nodes), For: r.between(300, 12000)})
	}
	if r.chance(0.3) { // a standby that must not link its files
		s.Faults = append(s.Faults, Fault{At: at - r.between(0, 2000), What: []string{"lag-replay", "damage-page"}[r.n(2)], Node: 1 + r.n(s.Nodes-1), For: r.between(1000, 9000)})
	}
	return s
}
