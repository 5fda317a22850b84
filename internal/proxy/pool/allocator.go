package pool

import (
	"slices"
	"sort"
	"time"
)

const (
	// A client that sends its next statement within turnGap keeps its backend, until another client has
	// waited for turnWait. Busy clients so take turns of several transactions, and pay for fewer resets.
	turnGap  = 2 * time.Millisecond
	turnWait = 40 * time.Millisecond
	// evictAfter is how long a backend must be idle, or a group unserved, before another role or
	// database takes its place. That costs a login.
	evictAfter = 100 * time.Millisecond
)

// allocator decides who gets which backend. Its methods do no I/O and read no clock.
type allocator struct {
	budget   budget
	backends []*backend
	places   int        // backends and reserved logins, without the extra ones
	queued   []*group   // those with waiters, in the order of their longest
	idle     []*backend // see idleBackends
}

// waiter is a client in its group's queue.
type waiter struct {
	client  *client
	since   time.Time
	granted chan grant // has a buffer of one
}

// grant is a claimed backend, or a place for a new one, or both: then that backend must be closed first.
type grant struct {
	backend  *backend
	reserved bool
}

func (a *allocator) reserve(g *group, n int) {
	a.places += n
	g.places += n
}

// enqueue keeps the queue in order of arrival, also for a client whose grant was of no use.
func (a *allocator) enqueue(w *waiter) {
	g := w.client.group
	i := len(g.queue)
	for i > 0 && g.queue[i-1].since.After(w.since) {
		i--
	}
	if i == 0 {
		a.unlist(g)
		defer a.list(g)
	}
	g.queue = slices.Insert(g.queue, i, w)
}

// dequeue reports whether w was still waiting.
func (a *allocator) dequeue(w *waiter) bool {
	g := w.client.group
	i := slices.Index(g.queue, w)
	switch {
	case i == 0:
		a.unlist(g)
		g.queue[0], g.queue = nil, g.queue[1:]
		a.list(g)
	case i > 0:
		g.queue = slices.Delete(g.queue, i, i+1)
	}
	return i >= 0
}

// list puts a group with waiters into queued.
func (a *allocator) list(g *group) {
	if len(g.queue) == 0 {
		return
	}
	i := sort.Search(len(a.queued), func(i int) bool { return a.queued[i].queue[0].since.After(g.queue[0].since) })
	a.queued = slices.Insert(a.queued, i, g)
}

func (a *allocator) unlist(g *group) {
	if len(g.queue) > 0 {
		i := slices.Index(a.queued, g)
		a.queued = slices.Delete(a.queued, i, i+1)
	}
}

// dispatch serves the waiters, longest first. It reports whether time alone may serve another.
func (a *allocator) dispatch(now time.Time) (again bool) {
	for {
		w, given, soon := a.next(now)
		again = again || soon
		if w == nil {
			return again
		}
		a.dequeue(w)
		a.apply(w.client.group, given, now)
		w.granted <- given
	}
}

// next returns the longest waiter that can be served, or nil. It runs after each transaction, so it
// looks at no waiter while there is nothing to give.
func (a *allocator) next(now time.Time) (_ *waiter, _ grant, again bool) {
	idle := a.idleBackends()
	if len(idle) == 0 && a.places >= a.budget.total(now) {
		return nil, grant{}, false
	}
	for _, g := range a.queued {
		w := g.queue[0]
		given, ok, soon := a.choose(w.client, idle, w.since, now, true)
		again = again || soon
		if ok {
			return w, given, again
		}
	}
	return nil, grant{}, again
}

// idleBackends returns those that could change clients. The result is valid until the next call.
func (a *allocator) idleBackends() []*backend {
	clear(a.idle)
	a.idle = a.idle[:0]
	for _, b := range a.backends {
		if !b.claimed && !b.pinned {
			a.idle = append(a.idle, b)
		}
	}
	return a.idle
}

func (a *allocator) apply(g *group, given grant, now time.Time) {
	g.served = now
	if given.backend != nil {
		given.backend.claimed = true
	}
	if given.reserved {
		a.reserve(g, 1)
	}
}

// choose prefers a backend without a client, then a new one, and then the one that has been idle longest.
// Unless mayTake is set, it leaves other clients' backends alone. If there is nothing, soon reports
// whether an idle backend is only too recently used.
func (a *allocator) choose(c *client, idle []*backend, since, now time.Time, mayTake bool) (given grant, ok, soon bool) {
	g, limit := c.group, a.budget.perGroup()
	mayLogIn := now.After(g.refusedUntil)
	mayGrow := mayLogIn && (limit == 0 || g.places < limit)
	var unused, victim *backend
	for _, b := range idle {
		switch usable := b.serves(c); {
		case usable && b.owner == nil:
			if unused == nil || b.idleSince.After(unused.idleSince) { // so that the others expire
				unused = b
			}
		case !usable && !mayGrow && (!mayLogIn || b.group != g):
		case b.owner != nil && !mayTake:
		case b.owner != nil && keepsTurn(b, g, since, now):
			soon = true
		case victim == nil || givesWayBefore(b, victim):
			victim = b
		}
	}
	switch {
	case unused != nil:
		return grant{backend: unused}, true, false
	case mayGrow && a.places < a.budget.total(now):
		return grant{reserved: true}, true, false
	case victim != nil:
		return grant{backend: victim, reserved: victim.group != g}, true, false
	}
	return grant{}, false, soon
}

// keepsTurn reports whether b's owner is too busy to lose it to a client of g that has waited since then.
func keepsTurn(b *backend, g *group, since, now time.Time) bool {
	idle, waited := now.Sub(b.idleSince), now.Sub(since)
	if b.group == g {
		return idle < turnGap && waited < turnWait
	}
	if b.announced && b.holder == nil && idle < evictAfter { // its owner has logged in, and its first statement is on the way
		return true
	}
	hasFairShare := g.places+1 >= b.group.places
	return hasFairShare && idle < evictAfter && min(waited, now.Sub(g.served)) < evictAfter
}

func givesWayBefore(b, other *backend) bool {
	if (b.owner == nil) != (other.owner == nil) {
		return b.owner == nil
	}
	return b.idleSince.Before(other.idleSince)
}
