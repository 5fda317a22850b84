package sim

import (
	"cmp"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file executes change.PlanRebuild and change.ResumeRebuild. Only the steps that copy data take time.

// stagingState is what a host keeps for rebuilds.
type stagingState struct {
	unfinished bool                // the staging area has files
	complete   *postgres           // the staged directory, once it can run
	pending    cluster.Incarnation // see change.SavePending
	swapping   bool                // the data directory is between two renames
	entitled   bool                // the last directory that was given up was not the last good copy

	crashes    bool // the steps of rebuilds count towards interruptions
	tightDisk  bool // two copies do not fit
	fullCopy   bool
	hasArchive bool
	lostCopyAt ms // when the data directory was last lost or given up
}

// rebuild is one attempt, in the agent's memory.
type rebuild struct {
	*node
	id       uint64
	upstream cluster.Member
	reclone  cluster.Reclone
	facts    change.RebuildFacts
	set      *linkSet
	why      string // of the failure
}

// removeWAL makes a standby find that its upstream has removed WAL that it lacks.
func (n *node) removeWAL() {
	if !n.alive || !n.pg.running || n.pg.primary {
		return
	}
	steps, _ := change.PlanRebuild(change.RebuildFacts{Need: change.NeedsWAL, CatchUp: change.CatchUpFacts{Hopeless: !n.hasArchive}})
	if slices.Contains(steps, change.RequestClone) {
		n.pg.noClone = true
		for _, r := range n.pg.recv {
			if !r.dead && !r.backup {
				n.endReceiver(r)
			}
		}
	}
}

func (n *node) rewind(x cluster.Rewind) {
	r := &rebuild{node: n, id: x.ID, upstream: x.Upstream, facts: n.rebuildFacts()}
	r.facts.Need = change.NeedsRewind
	r.plan()
}

func (n *node) reclone(x cluster.Reclone) {
	n.w.discards(n, 0)
	n.forgetCopy()
	r := &rebuild{node: n, id: x.ID, upstream: x.Upstream, reclone: x, facts: n.rebuildFacts()}
	r.facts.ForDamage = x.ForDamage
	if r.facts.Method() != change.ByLink {
		n.checkKeepsGoodPages(x)
	}
	r.plan()
}

func (n *node) rebuildFacts() change.RebuildFacts {
	p := &n.pg
	older := n.otherMajor() && cmp.Or(p.major, firstMajor) < majorOf(n.version)
	return change.RebuildFacts{HasData: p.exists, SameMajor: p.exists && !n.otherMajor(), HalfRewound: p.marked, Linkable: older && !n.cannotClone,
		Unfinished: n.unfinished, FirstDirectory: n.disk.Incarnation == 0, FullCopy: n.fullCopy, CanRepair: true, CanSeed: n.hasArchive,
		Mutation: n.w.sch.Mutation}
}

// copies is what the agent has heard of the other members.
func (n *node) copies() change.Copies {
	c := change.Copies{Self: n.id, State: n.st.View().ClusterState}
	for _, o := range n.w.nodes {
		hb := n.heartbeats[o.i]
		if hb.Member.Node == c.State.Primary.Node {
			c.PrimaryDamaged, c.PrimaryOpen = hb.Pages.Damage != "", o.pg.open
		}
		c.StandbyStreams = c.StandbyStreams || o.look().Upstream != ""
		if time.Duration(n.w.now-n.heardAt[o.i])*time.Millisecond < 2*Timing().Suspect && hb.Pages.Damage == "" {
			c.Sound = append(c.Sound, hb.Member)
		}
	}
	return c
}

// plan runs the next list of steps, or answers the effect.
func (r *rebuild) plan() {
	r.facts.Copies = r.copies()
	steps, err := change.PlanRebuild(r.facts)
	if err != nil {
		r.why = err.Error()
	}
	if len(steps) == 0 {
		r.answer()
		return
	}
	r.run(steps)
}

func (r *rebuild) answer() {
	r.job.cloning = false
	r.checkMarked()
	d := r.withLook(r.why == "", r.why)
	d.ID = r.id
	r.tell(1, func() { r.deliver(d) })
}

func (r *rebuild) run(steps []change.Step) {
	switch {
	case len(steps) > 0:
		r.facts.After = steps[0]
		r.step(steps[0], func() {
			if r.crashes && r.interrupted() {
				r.w.Cover.Interrupted[steps[0]]++
			} else {
				r.run(steps[1:])
			}
		})
	case r.facts.Failed:
		r.answer()
	default:
		r.plan()
	}
}

func (r *rebuild) fail(why string) {
	r.why, r.facts.Failed = why, true
	r.facts.Remains.HasData, r.facts.Remains.OldMajor, r.facts.Remains.NearlyFull = r.pg.exists, r.otherMajor(), r.diskFull
	r.plan()
}

// copyFor runs a step that reads from m for d, and hangs while m's Postgres is frozen. copied
// returns why it failed, or "". A stop of the instance or the agent's death ends the attempt.
func (r *rebuild) copyFor(m cluster.Member, d ms, copied func() string, next func()) {
	gen := r.gen
	var end func()
	end = func() {
		switch from := r.w.find(m.Node); {
		case r.gen != gen:
			r.op(r.id, 1, true, func() cluster.Done { return cluster.Done{Why: "ended"} })
		case from != nil && from.up && from.pg.running && from.still(onPG), r.diskHung:
			r.on(onHost, 200, end)
		default:
			if why := copied(); why != "" {
				r.fail(why)
			} else {
				next()
			}
		}
	}
	r.on(onHost, d+1, end)
}

// step calls next once the step has succeeded.
func (r *rebuild) step(step change.Step, next func()) {
	switch step {
	case change.RunRewind:
		r.pg.torn = true
		r.copyFor(r.upstream, r.w.rnd.between(100, 800), r.runRewind, next)
	case change.CheckSource:
		r.checkSource(next)
	case change.FetchPages, change.BaseBackup, change.RestoreBackup:
		r.fill(next)
	case change.OpenLinkSet:
		r.openLinkSet(next)
	case change.LinkFiles:
		r.copyFor(r.upstream, r.w.lifecycleRnd.between(50, 600), r.linkFiles, next)
	case change.SwapData:
		if r.swap() {
			next()
		}
	default:
		r.instantStep(step)
		next()
	}
}

func (r *rebuild) instantStep(step change.Step) {
	p := &r.pg
	switch step {
	case change.StopPostgres:
		r.halt()
	case change.MarkRewind:
		p.marked = true
	case change.UnmarkRewind, change.AbortRewind:
		p.marked = false
	case change.MeasureSpace:
		r.facts.Disks = []change.DiskSpace{{Free: 3, Old: 2, Needed: 2}}
		if r.tightDisk && p.exists {
			r.facts.Disks[0].Free = 1
		}
	case change.DeleteData, change.TakeData:
		r.w.checkKeepsOldData(r.node, false)
		r.w.discards(r.node, 0)
		r.giveUpData()
		r.unfinished = step == change.TakeData
	case change.CopyData:
		r.unfinished = true
	case change.ResumeStaging:
		r.pending = 0
	case change.SavePending:
		r.pending = cmp.Or(r.complete, p).inc
	case change.ForgetFullCopy:
		r.fullCopy = false
	case change.LocateFork, change.SaveDivergedWAL, change.PrepareRewind, change.RecoverCrash, change.CheckRewind, change.ProbeSource,
		change.DiscardSpool, change.SaveWAL, change.ReserveWAL, change.PlanLayout, change.ReserveLinkWAL, change.ReleaseSlot, change.ReleaseOldSlot:
		// The model has no slots, saved WAL or layouts.
	default:
		r.installStep(step)
	}
}

// installStep runs the steps that a rebuild shares with the start of an agent.
func (n *node) installStep(step change.Step) {
	switch step {
	case change.SwapData:
		old := n.pg
		n.pg, n.complete, n.swapping = *n.complete, nil, false
		n.pg.durSSN, n.pg.permit, n.pg.instance, n.pg.cred, n.pg.made = old.durSSN, old.permit, old.instance, old.cred, old.made+1
	case change.SwapCopy:
		n.swapCopy()
	case change.SettleLayout:
	case change.FinishInstall:
		n.disk.Incarnation, n.pending, n.w.truth.cloned[n.i] = n.pg.inc, 0, true
	case change.ClearStaging, change.DiscardStaging, change.RemoveOld:
		n.unfinished, n.complete = false, nil
	default:
		n.unknownStep(step)
	}
}

// swap uses two renames, as on a file system that cannot exchange directories. It reports whether
// the agent has survived the moment between them.
func (r *rebuild) swap() bool {
	if r.complete == nil {
		r.w.fail("%s installs a directory that is not complete", r.node.id)
		return false
	}
	r.w.checkKeepsOldData(r.node, true)
	r.w.discards(r.node, 0)
	r.entitled = r.entitled && !r.pg.exists || r.w.hasOtherCopy(r.node)
	r.pg.exists, r.swapping = false, true
	if r.crashes && r.interrupted() {
		return false
	}
	r.installStep(change.SwapData)
	return true
}

// resumeRebuild runs when an agent starts.
func (n *node) resumeRebuild() {
	n.checkMarked()
	left := change.Leftovers{Pending: n.pending, Restored: n.restoredCopy().Incarnation, Directory: !n.swapping, HasData: n.pg.exists}
	if n.complete != nil {
		left.Staged = n.complete.inc
	}
	if n.pg.exists {
		left.InPlace = n.pg.inc
	}
	for _, step := range change.ResumeRebuild(left) {
		n.installStep(step)
	}
	if n.swapping && !n.entitled {
		n.w.fail("%s has given up the last good copy: a crash during the swap has left it without a data directory", n.id)
	}
}

// checkMarked checks that nothing takes a half-rewound directory for a good copy.
func (n *node) checkMarked() {
	if n.pg.torn && !n.pg.marked {
		n.w.fail("%s has a half-rewound data directory that is not marked", n.id)
	}
}

// giveUpData makes the data directory unusable before it has a replacement.
func (n *node) giveUpData() {
	n.entitled = n.w.hasOtherCopy(n)
	if !n.entitled {
		n.w.fail("%s gives up the last good copy beside the primary's", n.id)
	}
	p := &n.pg
	p.exists, p.wal, p.hist, p.durable, p.replayed, n.lostCopyAt = false, nil, nil, 0, 0, n.w.now
}

// copyLossUnnoticed is how long an agent may count on a copy that is gone. Hosts freeze for less.
const copyLossUnnoticed = 15000

// hasOtherCopy is the invariant of rebuilds: n may be without a data directory only if it has nothing
// of value, if an operator has agreed, or if the primary's copy is not the only other one.
func (w *World) hasOtherCopy(n *node) bool {
	state := w.state()
	listed, _ := state.Node(n.id)
	known, _ := n.st.View().ClusterState.Node(n.id)
	if !n.pg.exists || n.pg.marked || n.rival() || listed.Reinit || known.Reinit {
		return true
	}
	primary := n.st.View().ClusterState.Primary.Node
	justLost := false
	for _, o := range w.nodes {
		if o == n || o.id == primary {
			continue
		}
		if o.pg.exists && !o.pg.torn {
			return true
		}
		justLost = justLost || o.lostCopyAt != 0 && w.now-o.lostCopyAt < copyLossUnnoticed
	}
	if justLost {
		w.excuse(ExcuseCopyJustLost)
	}
	return justLost
}

// runRewind is the end of pg_rewind.
func (r *rebuild) runRewind() (why string) {
	p, up := &r.pg, r.source(r.upstream)
	if up != nil && !r.w.quiet && r.w.rnd.chance(0.15) {
		r.facts.Remains.Overwritten = true
		return "no source"
	}
	p.torn = false
	if up == nil {
		return "no source"
	}
	common := 0
	for common < len(p.hist) && common < len(up.pg.hist) && p.hist[common] == up.pg.hist[common] {
		common++
	}
	if common == 0 {
		return "nothing in common"
	}
	end := len(p.wal)
	if common < len(p.hist) {
		end = min(end, int(p.hist[common].Fork))
	}
	if common < len(up.pg.hist) {
		end = min(end, int(up.pg.hist[common].Fork))
	}
	r.w.discards(r.node, end)
	p.truncate(end)
	p.primaryD = false
	p.controlTL = r.tl()
	return ""
}

// checkSource waits for a complete check of a source that has a damaged page, and refuses it.
func (r *rebuild) checkSource(next func()) {
	source := r.w.find(r.reclone.From().Node)
	if source.pg.pages.bad == 0 {
		next()
		return
	}
	r.copyFor(r.reclone.From(), 2*pageCheckTakes, func() string {
		result := change.CheckedSource{Primary: source.id == r.upstream.Node, Complete: source.pg.running, Damaged: source.pg.pages.result.Damage != ""}
		if !result.Usable() {
			return "the source is damaged"
		}
		return ""
	}, next)
}

// fill copies the source's data directory to the staging area.
func (r *rebuild) fill(next func()) {
	x, src := r.reclone, r.cloneSource(r.reclone)
	r.job.cloning, r.unfinished = src != nil, true
	var s *sender
	if src != nil && src.pg.primary {
		s = &sender{name: x.Name, from: r.i, ssn: src.pg.pmSSN}
		src.pg.senders = append(src.pg.senders, s)
		r.backupStream(src, s)
	}
	r.copyFor(x.From(), r.w.rnd.between(300, 2000), func() string {
		if s != nil {
			s.dead = true
		}
		up := r.cloneSource(x)
		if up == nil || up != src || up.still(onPG) || r.cannotClone || cmp.Or(up.pg.major, firstMajor) != majorOf(r.version) {
			return "no source"
		}
		r.stage(postgres{major: up.pg.major, controlTL: up.pg.controlTL, pages: pageState{bad: up.pg.pages.bad}}, up.pg.wal[:up.pg.durable])
		r.facts.Seed = change.Seeded
		return ""
	}, next)
}

// stage completes the staged directory.
func (r *rebuild) stage(p postgres, wal []rec) {
	p.exists, p.inc = true, cluster.Incarnation(r.w.uid())
	for _, x := range wal {
		p.append(x)
	}
	p.durable, p.replayed = len(p.wal), len(p.wal)
	r.complete = &p
}
