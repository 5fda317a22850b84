package pool

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// idleLife is how long a backend may stay unused.
const idleLife = 10 * time.Minute

// idleList has the backends that are between transactions, oldest first.
type idleList struct {
	mu      sync.Mutex
	entries []*idleEntry
	changed chan struct{} // nil unless somebody waits
}

// idleEntry stays listed while it is claimed, so that its owner waits for the outcome.
type idleEntry struct {
	backend *backend
	owner   *client
	since   time.Time
	claimed bool // somebody uses the backend, and will call settle
}

func (l *idleList) put(b *backend) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = append(l.entries, &idleEntry{backend: b, owner: b.owner, since: time.Now()})
	l.notify()
}

// watch returns a channel that is closed at the next change.
func (l *idleList) watch() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.watchLocked()
}

func (l *idleList) watchLocked() <-chan struct{} {
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	return l.changed
}

func (l *idleList) notify() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// claim prefers the client's own backend, then one without an owner, then the oldest, or the newest
// if sessions are shared. If it returns none, wait is nil unless one may become free in a moment.
func (l *idleList) claim(g *group, c *client) (best *idleEntry, wait <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	soon := false
	for _, e := range l.entries {
		if c != nil && e.owner == c {
			best = e
			break
		}
		switch {
		case e.backend.group != g:
		case e.claimed:
			soon = true
		case !e.backend.kept && (best == nil || e.owner == nil || g.pool.o.Shared):
			best = e
		}
	}
	if best != nil && !best.claimed {
		best.claimed = true
		return best, nil
	}
	if best != nil || soon {
		wait = l.watchLocked()
	}
	return nil, wait
}

// hasDead reports whether Postgres has ended the group's oldest idle backend.
func (l *idleList) hasDead(g *group) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.entries, func(e *idleEntry) bool { return e.backend.group == g && !e.claimed })
	return i >= 0 && !l.entries[i].backend.quiet()
}

// settle ends a claim.
func (l *idleList) settle(e *idleEntry, stays bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e.claimed, e.owner = false, e.backend.owner; !stays {
		l.entries = slices.DeleteFunc(l.entries, func(other *idleEntry) bool { return other == e })
	}
	l.notify()
}

// take returns one of the group's idle backends for c, which may be nil. It is c's own, or else
// has nothing that its owner needs or that a reset would leave. If there is none, it returns nil.
func (p *Pool) take(g *group, c *client) *backend {
	for {
		e, wait := p.idle.claim(g, c)
		if e == nil && wait == nil {
			return nil
		} else if e == nil {
			<-wait
			continue
		}
		b := e.backend
		usable := (c == nil || b.generation >= c.generation) && !p.draining.Load() && b.quiet()
		if own := c != nil && b.owner == c; own && (usable || b.kept) || usable && b.findResidue() == resettable {
			p.idle.settle(e, false)
			return b
		}
		p.retire(e)
	}
}

// retire closes a claimed backend, or pins it to its owner if that still needs it.
func (p *Pool) retire(e *idleEntry) {
	b := e.backend
	if !b.quiet() {
		b.group.noteLoss()
	}
	if b.kept = b.owner != nil && b.owner.ctx.Err() == nil && b.findResidue() == held; b.kept {
		b.server.Pin(true)
		p.idle.settle(e, true)
		return
	}
	b.logout(0)
	p.idle.settle(e, false)
}

// sweep closes the idle backends that are dead, in the way of a drain, or without clients. It also
// looks at what clients have left in the others, so that a lock is known before a failover loses it.
func (p *Pool) sweep() {
	p.mu.Lock()
	maps.DeleteFunc(p.groups, func(_ string, g *group) bool { return g.clients == 0 && time.Since(g.leftAt) > linger })
	groups := maps.Clone(p.groups)
	p.mu.Unlock()
	p.idle.mu.Lock()
	defer p.idle.mu.Unlock()
	for _, e := range p.idle.entries {
		if e.claimed {
			continue
		}
		b, left := e.backend, e.owner != nil && e.owner.ctx.Err() != nil
		switch {
		case b.kept && !left:
		case b.kept || p.draining.Load() || groups[b.group.alias] != b.group || time.Since(e.since) > idleLife || !b.quiet():
			e.claimed = true
			p.work.Go(func() { p.retire(e) })
		case !p.o.Shared && (left || b.residue == unknown && time.Since(e.since) > sweepInterval):
			e.claimed = true
			p.work.Go(func() { p.tidy(e, left) })
		}
	}
}

// tidy resets a claimed backend if its owner has left, and retires it if it cannot serve another client.
func (p *Pool) tidy(e *idleEntry, left bool) {
	b := e.backend
	if found := b.findResidue(); found == held || found == indelible && left {
		p.retire(e)
		return
	}
	if left {
		b.owner = nil
		clear(b.prepared)
		if _, err := b.query("DISCARD ALL", b.resetSQL()); err != nil {
			p.retire(e)
			return
		}
	}
	p.idle.settle(e, true)
}
