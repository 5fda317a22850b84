package sim

import (
	"math"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func (n *node) config() cluster.Config {
	return cluster.Config{Self: n.id, Peers: n.currentPeers(), Witness: n.witness, Priority: n.i, Timing: Timing(), Mutation: n.w.sch.Mutation}
}

// clock is the node's own monotonic time; it may run fast or slow, and jump.
func (n *node) clock() time.Duration {
	t := float64(n.w.now-n.born)*n.rate + float64(n.skew)
	return time.Duration(math.Max(t, 0)) * time.Millisecond
}

// startAgent starts an agent process.
func (n *node) startAgent() {
	if !n.up || n.alive || n.uninstalled {
		return
	}
	n.newProcess()
	n.installConversion()
	n.resumeRebuild()
	n.startUp()
}

// newProcess gives the agent an empty memory.
func (n *node) newProcess() {
	n.process = n.w.uid()
	n.alive, n.born, n.skew, n.obsDue = true, n.w.now, 0, false
	n.st, n.starting, n.requests, n.heardAt = cluster.State{}, true, map[uint64]func(cluster.Event){}, [8]ms{}
	n.offline, n.disk.VoterIndex = false, uint64(len(n.voter.log))
	n.job, n.heartbeats = newUpgradeJob(n.w.sch.Mutation), [8]cluster.Heartbeat{}
	n.rollbackJob = newRollbackJob(n.w.sch.Mutation)
}

func (n *node) startCore() {
	n.st, n.starting, n.born = cluster.New(n.config()), false, n.w.now
	n.joins = n.roster.JoinsOnly()
	disk := n.disk
	disk.Learners, disk.Recovering = n.voter.last().reg.Learners(), n.recovery != nil
	if n.i == 0 && n.lineage().Born == 0 && n.roster.Version == 0 {
		n.firstWrite()
	}
	if n.voter.leader {
		n.tell(0, func() { n.deliver(cluster.Leadership{Leads: true}) })
	}
	n.checkPages()
	n.deliver(cluster.Started{ProcessID: n.process, Disk: disk, Fresh: n.w.uid()})
	if !n.witness {
		n.deliver(cluster.PostgresSeen{Postgres: n.look()})
	}
	n.on(onAgent, n.w.rnd.between(1, 100), n.tick)
	if n.w.sch.has("upgrade") {
		n.driveUpgrade()
	}
	if n.w.sch.has("roll-back") {
		n.driveRollback()
	}
}

func (n *node) stopAgent() {
	n.alive, n.consent = false, consent{}
	n.gen++
	n.pg.starting = false
	n.process = n.w.uid()
	n.voterDown()
}

func (n *node) tick() {
	n.reapSenders()
	n.replay()
	if !n.witness {
		n.deliver(cluster.PostgresSeen{Postgres: n.look()})
		n.checkPages()
		n.switchForDamage()
		n.deliver(n.probe())
	}
	n.deliver(cluster.Tick{Now: n.clock(), Wall: time.Duration(n.w.now) * time.Millisecond})
	n.on(onAgent, ms(500/n.rate), n.tick)
}

func (n *node) refuses() cluster.Refusal {
	switch {
	case n.pg.running && n.pg.stopping:
		return cluster.RefusesStopping
	case !n.pg.running && n.pg.starting:
		return cluster.RefusesStarting
	}
	return cluster.RefusesNone
}

// seen shows the agent the instance soon, if something changed.
func (n *node) seen() {
	if n.obsDue || !n.alive || n.witness {
		return
	}
	n.obsDue = true
	d := ms(10)
	if n.w.now-n.seenAt < 60 {
		d = 70
	}
	n.on(onAgent, d, func() {
		n.obsDue, n.seenAt = false, n.w.now
		n.deliver(cluster.PostgresSeen{Postgres: n.look()})
	})
}

// deliver is one step of the core and the beginning of its effects. A crash may
// come between any two effects.
func (n *node) deliver(ev cluster.Event) {
	if !n.alive || n.w.broken != "" {
		return
	}
	if n.hear != nil {
		n.hear(ev)
		return
	}
	if n.answered(ev) || n.starting {
		return
	}
	if x, ok := ev.(cluster.ReadDone); ok && x.ClusterState.Version == 0 {
		ev = cluster.ReadDone{ID: x.ID}
	}
	w := n.w
	w.Cover.Events[kind(ev)]++
	if w.watch != nil {
		w.watch(n.st, ev)
	}
	st, effects := cluster.Step(n.st, ev)
	n.st = st
	if w.Log != nil {
		n.tellStep(ev, effects)
	}
	v := st.View()
	if v.Known && v.ClusterState.Release != n.version {
		n.switchRelease(v.ClusterState)
		return
	}
	if v.Known && v.ClusterState.Rollback.Elects(n.restoredCopy()) {
		n.installCopy()
		return
	}
	n.checkConfirmed(v, ev, effects)
	for _, e := range effects {
		if !w.quiet && !w.calm && w.sch.CrashBetween > 0 && len(effects) > 1 && w.rnd.chance(w.sch.CrashBetween) {
			w.logf("%s: the agent dies between two effects", n.id)
			n.restartAgent(w.rnd.between(50, 1500))
			return
		}
		w.Cover.Effects[kind(e)]++
		n.do(e)
		if !n.alive {
			return
		}
	}
	n.afterStep()
}

func (n *node) restartAgent(d ms) {
	n.stopAgent()
	n.on(onHost, d, n.startAgent)
}

// afterStep notes a recruit's report: from here on nothing may be confirmed to
// an older epoch.
func (n *node) afterStep() {
	v := n.st.View()
	n.w.Cover.Marks |= v.Marks
	if v.Recruited != 0 && v.Recruited >= n.report.epoch {
		n.report = lastReport{v.Recruited, cluster.Member{Node: n.id, Incarnation: n.pg.inc}, n.pg.hist, n.pg.durable}
		if n.disk.Promise < v.Recruited {
			n.w.fail("%s reported to epoch %d, its promise on disk is %d", n.id, v.Recruited, n.disk.Promise)
		}
	}
}

func (n *node) send(to cluster.NodeID, m cluster.Message) {
	w := n.w
	o := w.find(to)
	if o == nil || !w.carries(n.i, o.i) {
		return
	}
	times := 1
	if !w.quiet && !w.calm {
		if w.rnd.chance(w.sch.Loss) {
			return
		}
		if w.rnd.chance(w.sch.Twice) {
			times = 2
		}
	}
	for range times {
		boot := o.boot
		w.after(w.delay(), func() {
			if o.up && o.boot == boot && w.carries(n.i, o.i) {
				o.on(onHost, 0, func() {
					if o.alive && admitEachOther(n, o) && !o.lineage().Differs(n.lineage()) && o.roster.CompareJoins(n.joins) == 0 {
						o.on(onAgent, 0, func() {
							o.heardAt[n.i] = w.now
							if hb, ok := m.(cluster.Heartbeat); ok {
								o.heartbeats[n.i] = hb
							}
							o.deliver(cluster.Received{From: n.id, Message: m})
						})
					}
				})
			}
		})
	}
}

// op answers an effect after d, with what fn finds; a hung disk delays it where
// the effect needs one.
func (n *node) op(id uint64, d ms, disk bool, fn func() cluster.Done) {
	n.on(onHost, d, func() {
		if disk && n.diskHung {
			n.op(id, 200, disk, fn)
			return
		}
		r := fn()
		r.ID = id
		n.tell(1, func() { n.deliver(r) })
	})
}

// longOp is op for what a stop of the instance, or the agent's death, ends.
func (n *node) longOp(id uint64, d ms, fn func() cluster.Done) {
	gen := n.gen
	n.op(id, d, true, func() cluster.Done {
		if n.gen != gen {
			return cluster.Done{Why: "ended"}
		}
		return fn()
	})
}

func (n *node) withLook(ok bool, why string) cluster.Done {
	v := n.look()
	return cluster.Done{OK: ok, Postgres: &v, Why: why}
}

// do begins one effect.
func (n *node) do(e cluster.Effect) {
	w := n.w
	switch x := e.(type) {
	case cluster.SaveDurable:
		n.pg.durSSN = x.SSN
	case cluster.ReadState:
		n.read(x)
	case cluster.Propose:
		if !x.Proposal.Next.Electing() && len(n.st.Recruits()) > 0 {
			w.truth.rest[proposal{n.process, x.ID}] = n.st.Recruits()
		}
		n.propose(x)
		if v := n.st.View(); n.dieNext && v.Primary {
			n.dieNext = false
			w.logf("%s: the agent dies while its write is on its way", n.id)
			n.restartAgent(w.rnd.between(20, 400))
		}
	case cluster.TransferLeadership:
		n.transfer(x.To)
	case cluster.StartVoter:
		n.startVoter(x)
	case cluster.ReplaceVoter:
		n.replaceVoter(x)
	case cluster.CarryForward:
		n.carryForward(x)
	case cluster.CommitRecovery:
		n.commitRecovery(x.ID)
	case cluster.Send:
		if r, ok := x.Message.(cluster.Report); ok {
			n.reported = r.Epoch
		}
		n.send(x.To, x.Message)
	case cluster.ProbeLink:
		n.probeLink(x)
	case cluster.Ping:
		n.ping(x)
	case cluster.PingPostmaster:
		n.pingPostmaster(x, int(Timing().Stall.Milliseconds()))
	case cluster.SavePromise:
		n.op(x.ID, n.flushTime(), true, func() cluster.Done {
			n.disk.Promise, n.disk.HasPromise = max(n.disk.Promise, x.Epoch), true
			return cluster.Done{OK: true}
		})
	case cluster.UnlinkCredential:
		n.pg.cred = 0
		n.op(x.ID, n.flushTime(), true, func() cluster.Done {
			n.credD = n.pg.cred
			return cluster.Done{OK: true}
		})
	case cluster.InspectWAL:
		n.op(x.ID, n.flushTime(), true, func() cluster.Done {
			n.pg.durable = len(n.pg.wal) // it fsyncs what it reads
			n.replay()
			return n.withLook(true, "")
		})
	case cluster.Alarm:
		if x.On {
			w.Cover.Alarms[x.Kind] = true
		}
	case cluster.Answer:
		w.answers = append(w.answers, x)
	default:
		n.doPG(e)
	}
}

// powerOff takes the host's power: what was not flushed is gone, and so is tmpfs.
func (n *node) powerOff() {
	if !n.up {
		return
	}
	n.end(true)
	n.stopAgent()
	n.up, n.frozen, n.agentFrozen, n.pgFrozen = false, false, false, false
	n.held, n.slow = nil, overloadState{}
	n.boot = n.w.uid()
	p := &n.pg
	p.truncate(p.durable)
	if !cluster.MutationsEnabled || n.w.sch.Mutation != cluster.PermitsDurable {
		p.permit = permit{}
	}
	p.cred = n.credD
	p.lagging = false
}

func (n *node) powerOn(agentAfter ms) {
	if n.up || n.destroyed {
		return
	}
	n.up = true
	n.diskHung = false
	n.on(onHost, agentAfter, n.startAgent)
}

// wipe leaves nothing on the host's disk.
func (n *node) wipe() {
	n.powerOff()
	old := n.pg
	n.pg = postgres{instance: n.w.uid(), made: old.made}
	n.loseState()
	n.credD, n.upgradeState, n.yielding, n.whole = 0, upgradeState{}, nil, nil
	n.restored = nil
	n.stagingState = stagingState{crashes: n.crashes, hasArchive: n.hasArchive, lostCopyAt: n.w.now}
}

// restore puts a directory from an old backup in the place of the present one,
// as a person might: it is a new incarnation, and knows less.
func (n *node) restore() {
	p := &n.pg
	if !n.up || !p.exists || n.recovery != nil || p.primaryD || len(p.wal) < 8 {
		return
	}
	n.halt()
	n.stopAgent()
	p.truncate(3 + n.w.rnd.n(len(p.wal)-3))
	p.durable = len(p.wal)
	p.inc = cluster.Incarnation(n.w.uid())
	n.disk.Incarnation, n.whole = p.inc, nil
	n.on(onHost, 100, n.startAgent)
}
