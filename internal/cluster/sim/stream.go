package sim

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file models streaming replication.

// connect has the postmaster of a standby start a walreceiver if none is there.
func (n *node) connect() {
	p := &n.pg
	if !p.running || p.primary || !p.upstream.set || p.noClone {
		return
	}
	for _, r := range p.recv {
		if !r.dead && !r.backup {
			return
		}
	}
	if p.cred != p.upstream.to+1 {
		n.on(onPG, 500, n.connect)
		return
	}
	r := &receiver{up: p.upstream, lastHeard: n.w.now}
	p.recv = append(slices.DeleteFunc(p.recv, func(x *receiver) bool { return x.dead }), r)
	d := n.w.rnd.between(5, 40)
	if n.w.quiet {
		d = 10
	} else if n.w.rnd.chance(0.1) {
		d = n.w.rnd.between(100, 1500)
	}
	n.on(onPG, d, func() { n.handshake(r) })
}

func (n *node) endReceiver(r *receiver) {
	if r.dead {
		return
	}
	r.dead = true
	if r.send != nil {
		r.send.quitAt = n.w.now + 20
		if !n.w.both(n.i, r.up.to) {
			r.send.quitAt = n.w.now + 2000
		}
	}
	n.on(onPG, 100, n.connect)
	n.seen()
}

// handshake is START_REPLICATION.
func (n *node) handshake(r *receiver) {
	if r.dead {
		return
	}
	up := n.w.nodes[r.up.to]
	q := &up.pg
	if !n.w.dials(postgresPort, n.i, up.i) || !up.up || up.still(onPG) || !q.running || !q.primary || !up.roster.Admits(n.identity()) || !n.fits(up) {
		n.endReceiver(r)
		return
	}
	for _, s := range q.senders {
		if !s.dead && s.recv != nil && s.name == r.up.name {
			n.endReceiver(r) // its slot is in use by the former stream
			return
		}
	}
	r.streaming, r.lastHeard = true, n.w.now
	r.send = &sender{name: r.up.name, from: n.i, ssn: q.pmSSN, recv: r}
	q.senders = append(slices.DeleteFunc(q.senders, func(s *sender) bool { return s.dead }), r.send)
	n.w.checkSSN()
	r.send.flush = min(n.pg.durable, q.durable)
	up.seen()
	n.seen()
	n.pump(r)
	n.watch(r)
}

// fits says whether upstream would let us stream: our last timeline is in its
// history and we are not past where it left it. Contents are not compared.
func (n *node) fits(up *node) bool {
	mine, theirs := &n.pg, &up.pg
	if cmp.Or(mine.major, firstMajor) != cmp.Or(theirs.major, firstMajor) {
		return false
	}
	tl := mine.hist[len(mine.hist)-1].Timeline
	for i, b := range theirs.hist {
		if b.Timeline != tl {
			continue
		}
		if i+1 < len(theirs.hist) {
			return cluster.LSN(len(mine.wal)) <= theirs.hist[i+1].Fork
		}
		return len(mine.wal) <= len(theirs.wal)
	}
	return false
}

// watch ends a stream that has been silent for too long, on either side.
func (n *node) watch(r *receiver) {
	n.on(onPG, 500, func() {
		if r.dead {
			return
		}
		up := n.w.nodes[r.up.to]
		if n.w.reach(up.i, n.i) && n.w.streams(n.i, up.i) && up.up && !up.still(onPG) && up.pg.running && !r.send.dead {
			r.lastHeard = n.w.now
		}
		if n.w.now-r.lastHeard >= 2000 || r.send.dead && n.w.both(n.i, up.i) {
			n.endReceiver(r)
			return
		}
		n.watch(r)
	})
}

// sendAll lets the walsenders send what is new.
func (n *node) sendAll() {
	for _, s := range n.pg.senders {
		if !s.dead && s.recv != nil && !s.recv.dead {
			n.w.nodes[s.from].pump(s.recv)
		}
	}
}

// pump moves WAL over one connection, then has it flushed and confirmed.
func (n *node) pump(r *receiver) {
	if r.pumping {
		return
	}
	r.pumping = true
	n.on(onPG, n.w.delay(), func() {
		r.pumping = false
		n.receive(r)
	})
}

func (n *node) receive(r *receiver) {
	up := n.w.nodes[r.up.to]
	p, q := &n.pg, &up.pg
	if r.dead || r.send.dead {
		return
	}
	if !n.w.reach(up.i, n.i) || !n.w.streams(n.i, up.i) || !up.up || up.still(onPG) || !q.running {
		r.pumping = true
		n.on(onPG, 200, func() { r.pumping = false; n.receive(r) })
		return
	}
	r.lastHeard = n.w.now
	if len(p.wal) < q.durable {
		n.w.received(n, r)
		n.checkSamePrefix(up)
		if len(p.wal) > 0 && len(p.wal) <= len(q.wal) {
			for _, x := range q.wal[len(p.wal):q.durable] {
				p.append(x)
			}
		}
	}
	end := len(p.wal)
	n.flushTo(end, func() {
		n.replay()
		n.reply(r, min(end, p.durable))
	})
}

// reply confirms a flush to the primary.
func (n *node) reply(r *receiver, lsn int) {
	up := n.w.nodes[r.up.to]
	s := r.send
	d := n.w.delay()
	if !n.w.reach(n.i, up.i) {
		return
	}
	up.on(onPG, d, func() {
		if s.dead {
			return
		}
		if lsn > s.flush {
			s.flush = lsn
			up.confirm(s)
			up.seen()
		}
		if len(n.pg.wal) < up.pg.durable && !r.dead {
			n.pump(r)
		}
	})
}

func (n *node) replay() {
	p := &n.pg
	if p.primary || p.lagging {
		return
	}
	if end := p.replayable(p.durable); end > p.replayed {
		p.replayed = end
		if end > 0 {
			p.controlTL = max(p.controlTL, 1)
		}
	}
}

// reapSenders drops walsenders whose peer has been gone for long enough.
func (n *node) reapSenders() {
	p := &n.pg
	changed := false
	for _, s := range p.senders {
		switch {
		case s.dead:
		case s.quitAt != 0 && n.w.now >= s.quitAt:
			s.dead, changed = true, true
		case s.recv != nil && s.quitAt == 0 && (s.recv.dead || !n.w.both(n.i, s.from)):
			s.quitAt = n.w.now + 2000
		case s.recv != nil && !s.recv.dead && n.w.both(n.i, s.from):
			s.quitAt = 0
			if s.flush < p.durable {
				n.w.nodes[s.from].pump(s.recv)
			}
		}
	}
	p.senders = slices.DeleteFunc(p.senders, func(s *sender) bool { return s.dead })
	if changed {
		n.seen()
	}
}
