package pool

import (
	"slices"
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
	places   int      // backends and reserved logins, without the extra ones
	queued   []*group // those with waiters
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
	if len(g.queue) == 0 {
		a.queued = append(a.queued, g)
	}
	i := len(g.queue)
	for i > 0 && g.queue[i-1].since.After(w.since) {
		i--
	}
	g.queue = slices.Insert(g.queue, i, w)
}

// dequeue reports whether w was still waiting.
func (a *allocator) dequeue(w *waiter) bool {
	g := w.client.group
	i := slices.Index(g.queue, w)
	if i < 0 {
		return false
	}
	if g.queue = slices.Delete(g.queue, i, i+1); len(g.queue) == 0 {
		a.queued = slices.DeleteFunc(a.queued, func(other *group) bool { return other == g })
	}
	return true
}

// dispatch serves the waiters, longest first. It reports whether time alone may serve another.
func (a *allocator) dispatch(now time.Time) (again bool) {
	for i := 0; i < len(a.queued); i++ {
		if i == 0 {
			slices.SortFunc(a.queued, func(g, h *group) int { return g.queue[0].since.Compare(h.queue[0].since) })
		}
		w := a.queued[i].queue[0]
		given, ok, soon := a.choose(w.client, w.since, now, true)
		if again = again || soon; ok {
			a.dequeue(w)
			a.apply(w.client.group, given, now)
			w.granted <- given
			i = -1
		}
	}
	return again
}

func (a *allocator) apply(g *group, given grant, now time.Time) {
	if g.served = now; given.backend != nil {
		given.backend.claimed = true
	}
	if given.reserved {
		a.reserve(g, 1)
	}
}

// choose prefers a backend without a client, then a new one, and then the one that has been idle longest.
// Unless mayTake is set, it leaves other clients' backends alone. If there is nothing, soon reports
// whether an idle backend is only too recently used.
func (a *allocator) choose(c *client, since, now time.Time, mayTake bool) (given grant, ok, soon bool) {
	g, limit := c.group, a.budget.perGroup()
	mayLogIn := now.After(g.refusedUntil)
	mayGrow := mayLogIn && (limit == 0 || g.places < limit)
	var unused, victim *backend
	for _, b := range a.backends {
		switch usable := b.serves(c); {
		case b.claimed || b.pinned:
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
	hasFairShare := g.places+1 >= b.group.places
	return hasFairShare && idle < evictAfter && min(waited, now.Sub(g.served)) < evictAfter
}

func givesWayBefore(b, other *backend) bool {
	if (b.owner == nil) != (other.owner == nil) {
		return b.owner == nil
	}
	return b.idleSince.Before(other.idleSince)
}
