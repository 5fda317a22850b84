package sim

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// doPG begins an effect on the instance.
func (n *node) doPG(e cluster.Effect) {
	p := &n.pg
	switch x := e.(type) {
	case cluster.SetSSN:
		n.setSSN(x)
	case cluster.AllowClients:
		n.permitNow().open = true
		n.ifRunning(func() { n.reload(func() {}, func() { n.w.clientsAllowed(n) }) })
	case cluster.RejectClients:
		if p.permit.there {
			p.permit.open = false
		}
		if x.ForFailover {
			n.shed()
		}
		n.ifRunning(func() { n.reload(func() {}, func() {}) })
	case cluster.SampleLSN:
		n.op(x.ID, n.w.delay(), false, func() cluster.Done {
			return cluster.Done{OK: p.running && p.primary, LSN: cluster.LSN(len(p.wal))}
		})
	case cluster.WriteRow:
		n.writeRow(x)
	case cluster.Canary:
		n.canary(x.ID, 300)
		n.op(x.ID, 3000, false, func() cluster.Done { return cluster.Done{} })
	case cluster.StopReceivers:
		n.stopReceivers(x)
	case cluster.StartPrimary:
		n.startPrimary(x)
	case cluster.Promote:
		n.promote(x)
	case cluster.StopPostgres:
		n.gen++
		d := n.w.rnd.between(3, 20)
		if !x.Immediate {
			d = n.w.rnd.between(20, 300)
		}
		n.op(x.ID, d, false, func() cluster.Done { n.halt(); return n.withLook(true, "") })
	case cluster.Shutdown:
		n.shutdown(x)
	case cluster.Follow:
		if !x.RejectsClients {
			n.checkAdmitsWithCarried(n.st.View().ClusterState, p.replayed)
		}
		n.follow(x)
	case cluster.Rewind:
		n.rewind(x)
	case cluster.Reclone:
		n.reclone(x)
	case cluster.FetchWAL:
		n.fetch(x)
	case cluster.ReplayArchive:
		n.replayArchive(x)
	case cluster.Archive:
		if p.running && p.primary {
			s := &sender{name: x.Name, from: n.i, ssn: p.pmSSN}
			p.senders = append(p.senders, s)
			n.backupStream(n, s)
		}
	case cluster.EnsureSlot:
		p.slots = slices.DeleteFunc(p.slots, func(s cluster.Slot) bool { return s.Member.Node == x.Member.Node && s.Member != p.busySlot })
		if x.Member != p.busySlot {
			p.slots = append(p.slots, cluster.Slot{Name: cluster.SlotName(x.Member), Member: x.Member})
		}
	case cluster.EndSenders:
		for _, s := range p.senders {
			if s.name == x.Member {
				s.dead = true
			}
		}
	}
}

func (n *node) tl() cluster.Timeline { return n.pg.hist[len(n.pg.hist)-1].Timeline }

func (n *node) ifRunning(fn func()) {
	if n.pg.running {
		fn()
	}
}

// permitNow is the permit file; made from the denial if it is not there.
func (n *node) permitNow() *permit {
	if !n.pg.permit.there {
		n.pg.permit = permit{there: true, ssn: n.pg.durSSN}
	}
	return &n.pg.permit
}

func (n *node) setSSN(x cluster.SetSSN) {
	p := &n.pg
	if !sameSSN(n.permitNow().ssn, x.SSN) {
		p.ssnChange++
	}
	n.permitNow().ssn = x.SSN
	p.ssnID = x.ID // one that is asked for again joins the one that is on its way
	change := p.ssnChange
	if !p.running {
		n.tell(1, func() { n.deliver(cluster.Done{ID: x.ID, OK: true}) })
		return
	}
	n.reload(func() { n.tell(0, func() { n.deliver(cluster.Reloaded{ID: x.ID}) }) },
		func() {
			if p.ssnChange == change && sameSSN(p.permit.ssn, x.SSN) && sameSSN(p.pmSSN, x.SSN) {
				id := p.ssnID
				n.tell(0, func() { n.deliver(cluster.Done{ID: id, OK: true}) })
			}
		})
}

// canary writes again until a commit has to wait: the checkpointer may be late.
func (n *node) canary(id uint64, left int) {
	switch p := &n.pg; {
	case !p.running || !p.primary:
	case p.defined || left == 0:
		n.write(rec{tl: n.tl(), uid: n.w.uid()}, &waiter{can: id})
	default:
		n.on(onPG, 10, func() { n.canary(id, left-1) })
	}
}

func (n *node) writeRow(x cluster.WriteRow) {
	p := &n.pg
	if !p.running || !p.primary {
		n.op(x.ID, 1, false, func() cluster.Done { return cluster.Done{} })
		return
	}
	p.epoch, p.selfPromoted = max(p.epoch, x.Epoch), 0
	instance := p.instance
	n.write(rec{tl: n.tl(), uid: n.w.uid()}, &waiter{row: x.ID})
	lsn := len(p.wal)
	written := func() bool { return p.durable >= lsn && p.instance == instance }
	var poll func(left int)
	poll = func(left int) {
		if left > 0 && p.instance == instance && !written() {
			n.on(onHost, 10, func() { poll(left - 1) })
			return
		}
		n.op(x.ID, 10, false, func() cluster.Done { return cluster.Done{OK: written(), LSN: cluster.LSN(lsn)} })
	}
	poll(300)
}

func (n *node) stopReceivers(x cluster.StopReceivers) {
	p := &n.pg
	if p.permit.there {
		p.permit.up = upstream{}
	}
	n.resume()
	if !p.running {
		n.op(x.ID, 1, false, func() cluster.Done { return cluster.Done{OK: true} })
		return
	}
	n.reload(func() {}, func() {})
	var all []*receiver
	for _, r := range p.recv {
		if r.dead || r.backup {
			continue
		}
		all = append(all, r)
		d := n.w.rnd.between(5, 20)
		if n.w.rnd.chance(0.25) {
			d = n.w.rnd.between(50, 1500) // it lingers
		}
		n.on(onPG, d, func() { n.endReceiver(r) })
	}
	var poll func()
	poll = func() {
		for _, r := range all {
			if !r.dead {
				n.on(onHost, 5, poll)
				return
			}
		}
		n.replay()
		n.op(x.ID, 1, false, func() cluster.Done { return cluster.Done{OK: true} })
	}
	n.on(onHost, 1, poll)
}

// resume lets a paused replay go on; it takes its time to get to the end.
func (n *node) resume() {
	if !n.pg.lagging || n.w.quiet {
		n.pg.lagging = false
		return
	}
	n.on(onPG, n.w.rnd.between(0, 800), func() {
		n.pg.lagging = false
		n.replay()
	})
}

// startTime begins a start and draws how long it takes; with that chance, there is
// much to recover.
func (n *node) startTime(chance float64) ms {
	p := &n.pg
	d := n.w.rnd.between(20, 120)
	if !n.w.quiet && n.w.rnd.chance(chance) {
		d = n.w.rnd.between(300, 2500)
		if n.w.rnd.chance(chance) {
			d *= 5
		}
	}
	if p.recovers > 0 {
		d, p.recovers = p.recovers, 0
	}
	d = max(d, p.slowStart)
	if !n.w.quiet && n.w.rnd.chance(0.5) {
		return d // the time goes by before there is a server, as where an earlier one is waited for
	}
	p.starting = !p.running && p.exists
	return d
}

func (n *node) startPrimary(x cluster.StartPrimary) {
	p := &n.pg
	if p.permit.there {
		p.permit.open = false
	}
	reported := n.reported
	n.longOp(x.ID, n.startTime(0.2), func() cluster.Done {
		p.starting = false
		if !p.exists || n.diskFull || n.dba.cannotStart {
			return n.withLook(false, "it cannot start")
		}
		if n.reported != reported {
			n.w.fail("%s comes up as a primary after its report to the election of epoch %d", n.id, n.reported)
		}
		n.halt()
		p.durable = len(p.wal)
		n.launch(true)
		return n.withLook(true, "")
	})
}

func (n *node) promote(x cluster.Promote) {
	p := &n.pg
	if p.permit.there {
		p.permit.open, p.permit.up = false, upstream{}
	}
	n.longOp(x.ID, n.w.rnd.between(20, 80), func() cluster.Done {
		if !p.exists || n.diskFull || n.dba.cannotStart {
			return n.withLook(false, "it cannot start")
		}
		if p.running && p.primary {
			return n.withLook(false, "it is a primary")
		}
		if !p.running {
			p.durable = len(p.wal)
			n.launch(false)
		}
		if len(p.wal) != int(x.Fork) || p.replayable(len(p.wal)) != len(p.wal) {
			return n.withLook(false, "its WAL does not end at the fork")
		}
		for _, r := range p.recv {
			r.dead = true
		}
		p.durable, p.replayed = len(p.wal), len(p.wal)
		p.primary, p.primaryD, p.upstream = true, true, upstream{}
		p.noReplay = 0 // what it writes from here on is its own
		p.recovery, p.senders = len(p.wal), nil
		n.write(rec{tl: x.Timeline, uid: n.w.uid()}, nil)
		p.durable = len(p.wal)
		n.content(p.wal[len(p.wal)-1], len(p.wal))
		n.w.checkSSN()
		n.on(onHost, n.w.rnd.between(200, 4000), func() { p.controlTL = max(p.controlTL, x.Timeline) })
		return n.withLook(true, "")
	})
}

func (n *node) shutdown(x cluster.Shutdown) {
	p := &n.pg
	if !p.running || n.diskHung || p.blocked != "" {
		n.op(x.ID, ms(x.Within/time.Millisecond), false, func() cluster.Done { return n.withLook(false, "timeout") })
		return
	}
	n.write(rec{tl: n.tl(), uid: n.w.uid()}, nil)
	end := len(p.wal)
	n.op(x.ID, n.w.rnd.between(60, 300), false, func() cluster.Done {
		ok := p.running && p.durable >= end && len(p.wal) == end
		if ok {
			n.halt()
		}
		d := n.withLook(ok, "timeout")
		d.LSN = cluster.LSN(end)
		return d
	})
}

func (n *node) follow(x cluster.Follow) {
	p := &n.pg
	up := n.w.find(x.Upstream.Node)
	n.permitNow().up = upstream{set: true, to: up.i, epoch: x.Epoch, name: x.Name}
	n.permitNow().open = false
	p.cred, n.credD = up.i+1, up.i+1
	n.allowed, n.allowedTo = x.Epoch, up.i
	p.primaryD = false
	if p.running && !p.primary {
		for _, r := range p.recv {
			if !r.dead && !r.backup {
				n.endReceiver(r)
			}
		}
		n.reload(func() {}, func() {})
		n.op(x.ID, 5, false, func() cluster.Done { return n.withLook(true, "") })
		return
	}
	n.longOp(x.ID, n.startTime(0.05), func() cluster.Done {
		p.starting = false
		if !p.exists || p.running && p.primary || n.diskFull || n.dba.cannotStart {
			return n.withLook(false, "it cannot start")
		}
		if !p.running {
			p.durable = len(p.wal)
			n.launch(false)
		}
		return n.withLook(true, "")
	})
}

func (n *node) source(x cluster.Member) *node {
	up := n.w.find(x.Node)
	if up == nil || !n.w.dials(postgresPort, n.i, up.i) || !up.up || up.still(onPG) || !up.pg.running || !up.pg.primary || !up.roster.Admits(n.identity()) {
		return nil
	}
	return up
}

// backupStream is pg_basebackup's WAL receiver: it confirms what it got, but
// what it got is not yet anybody's directory.
func (n *node) backupStream(src *node, s *sender) {
	src.on(onPG, 120, func() {
		if s.dead || !n.up {
			s.dead = true
			return
		}
		if n.w.both(n.i, src.i) && s.flush < src.pg.durable {
			s.flush = src.pg.durable
			src.confirm(s)
			src.seen()
		}
		n.backupStream(src, s)
	})
}

func (n *node) fetch(x cluster.FetchWAL) {
	p := &n.pg
	n.longOp(x.ID, n.w.rnd.between(20, 200), func() cluster.Done {
		from := n.w.find(x.From)
		if from == nil || !n.w.dials(postgresPort, n.i, from.i) || !from.up || !from.pg.exists {
			return n.withLook(false, "no source")
		}
		q := &from.pg
		until := min(int(x.Until), q.durable)
		for i, b := range p.hist {
			if i >= len(q.hist) || q.hist[i] != b || i+1 == len(p.hist) && i+1 < len(q.hist) && len(p.wal) > int(q.hist[i+1].Fork) {
				return n.withLook(false, "no common history")
			}
		}
		for len(p.wal) < until {
			p.append(q.wal[len(p.wal)])
		}
		p.durable = len(p.wal)
		n.replay()
		return n.withLook(true, "")
	})
}
