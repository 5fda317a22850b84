package pool

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// A backend is idle or claimed. Whoever claims it has it and its owner's session state alone, and must
// end the claim with put, retire or discard. Its owner waits for that outcome.

// linger is how long a backend without a client stays open. DROP DATABASE waits 5 s for it.
const linger = 2 * time.Second

// loss describes a backend that ended unasked while its owner was idle and held nothing.
type loss struct {
	fatal   *sqlError // Postgres's last message, if any
	outages int       // see Options; at the backend's login
	scanned *catalog  // see backend
}

// acquire returns a claimed backend that the client owns.
func (c *client) acquire(preparesOnly bool) (*backend, error) {
	for since := (time.Time{}); ; {
		if b, err := c.claimOwn(true); b != nil || err != nil {
			return b, err
		}
		if since.IsZero() {
			since = time.Now()
		}
		b, err := c.await(since, preparesOnly)
		if c.ctx.Err() != nil && b == nil {
			return nil, context.Cause(c.ctx)
		}
		if e, refused := errors.AsType[*sqlError](err); refused {
			err, preparesOnly = c.group.noteRefusal(e, since), false
		}
		if err != nil {
			return nil, err
		}
		if b != nil {
			if err = c.checkContinuity(b); err != nil {
				c.pool.put(b)
				return nil, err
			}
			return b, nil
		}
	}
}

// claimOwn returns nil if the client has no backend. For a transaction it also waits for the end of a drain.
func (c *client) claimOwn(forTransaction bool) (*backend, error) {
	p := c.pool
	var ended <-chan struct{}
	if forTransaction {
		ended = c.ctx.Done()
	}
	for {
		p.mu.Lock()
		b := c.backend
		if b == nil || !b.claimed && (p.drain == 0 || !forTransaction) {
			if b != nil {
				b.claimed = true
			}
			p.mu.Unlock()
			if b == nil && forTransaction {
				return nil, context.Cause(c.ctx)
			}
			return b, nil
		}
		p.mu.Unlock()
		if forTransaction {
			c.markWaiting()
		}
		select {
		case <-c.wake:
		case <-ended:
			return nil, context.Cause(c.ctx)
		}
	}
}

// await queues for a backend. It returns neither a backend nor an error if the client must queue again.
//
// A batch that only prepares a statement gets an extra backend while the queue stands still. A program
// such as pgbench blocks in PQprepare while its other connections hold the whole pool.
func (c *client) await(since time.Time, preparesOnly bool) (*backend, error) {
	p, w := c.pool, &waiter{client: c, since: since, granted: make(chan grant, 1)}
	c.markWaiting()
	p.update(func() { p.enqueue(w) })
	for {
		var recheck <-chan time.Time
		if preparesOnly {
			recheck = time.After(turnWait)
		}
		select {
		case given := <-w.granted:
			return c.redeem(given)
		case <-c.ctx.Done():
			left := false
			p.update(func() { left = p.dequeue(w) })
			if !left {
				p.revoke(c.group, <-w.granted)
			}
			return nil, context.Cause(c.ctx)
		case <-recheck:
			if p.leaveForExtra(w) {
				return c.openExtra()
			}
		}
	}
}

// leaveForExtra takes the waiter out of a queue that stands still, if it can have p.preparing.
func (p *Pool) leaveForExtra(w *waiter) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(w.client.group.served) < turnWait || len(p.preparing) > 0 || !p.dequeue(w) {
		return false
	}
	p.preparing <- struct{}{}
	return true
}

func (c *client) openExtra() (*backend, error) {
	p := c.pool
	b, err := c.group.open(c.ctx, c.params, true)
	if err != nil {
		<-p.preparing
		return nil, err
	}
	p.work.Go(func() { <-b.closed; <-p.preparing })
	p.update(func() { b.owner, c.backend = c, b })
	return b, nil
}

// revoke gives back a grant that was not used.
func (p *Pool) revoke(g *group, given grant) {
	if given.reserved {
		p.update(func() { p.reserve(g, -1) })
	}
	if given.backend != nil {
		p.put(given.backend)
	}
}

// redeem turns a grant into a claimed backend that the client owns. It returns neither that nor an error
// if the granted backend turns out to be pinned.
func (c *client) redeem(given grant) (b *backend, err error) {
	p, g, params := c.pool, c.group, c.params
	if b = given.backend; b != nil {
		b.settle()
		if b.pinned || b.dead.Load() {
			p.revoke(g, given)
			return nil, nil
		}
		// The previous owner could cancel this client's statements if it knows the process ID.
		if b.serves(c) && !b.indelible && (!b.announced || !g.mayLogIn()) {
			p.update(func() { p.disown(b); b.owner, c.backend = c, b })
			return b, nil
		}
		p.update(func() {
			if !given.reserved {
				p.reserve(g, 1)
			}
			if len(g.options) > 1 && b.owner != nil && c.login != nil && c.login.portable {
				params = nil // so that the new backend serves them all
			}
		})
		p.discard(b)
	}
	if b, err = g.open(c.ctx, params, false); err != nil {
		p.update(func() { p.reserve(g, -1) })
		return nil, err
	}
	p.update(func() { b.owner, c.backend = c, b })
	return b, nil
}

// checkContinuity returns an error if the session must not go on with another backend.
func (c *client) checkContinuity(b *backend) error {
	was := c.lost
	c.lost = loss{}
	if was.fatal != nil && was.outages == c.pool.o.Outages() { // pg_terminate_backend, or a timeout
		return was.fatal
	}
	if b.login.database != c.login.database && b.login.database != "" && c.login.database != "" {
		return ownError(adminShutdown, "terminating connection because its database was dropped or renamed")
	}
	if was.scanned != nil {
		if now, _ := c.group.watch.check(b, time.Now()); now != was.scanned && !now.isEmpty() {
			return errStateLost
		}
	}
	return nil
}

var errStateLost = ownError(adminShutdown, "terminating connection because its server connection has ended, "+
	"and the session may have had a lock, a LISTEN, a temporary table or other state there; connect again")

// put ends a claim.
func (p *Pool) put(b *backend) {
	p.update(func() {
		switch {
		case b.dead.Load():
			p.remove(b)
		case b.extra && !b.pinned, p.drain != 0 && (!b.pinned || b.scanned != nil):
			p.work.Go(func() { p.retire(b) })
		default:
			b.claimed, b.wasPinned = false, b.pinned
			if !b.pinned {
				b.group.starvedAt.Store(0)
			} else if b.owner != nil {
				b.owner.mayDefer.Store(false)
			}
			if b.owner != nil {
				wait.Signal(b.owner.wake)
			}
		}
	})
}

// retire closes a claimed backend and reports true, unless its owner still needs it.
func (p *Pool) retire(b *backend) bool {
	b.settle()
	if b.pinned || b.dead.Load() {
		p.put(b)
		return false
	}
	p.discard(b)
	return true
}

// discard closes a claimed backend that has nothing which its owner needs.
func (p *Pool) discard(b *backend) {
	patient := false
	p.update(func() { p.disown(b); patient = p.drain == 0 })
	b.logout(patient)
	p.update(func() { p.remove(b) })
}

// disown needs mu.
func (p *Pool) disown(b *backend) {
	if c := b.owner; c != nil {
		b.owner, b.announced, b.scanned, c.backend = nil, false, nil, nil
		wait.Signal(c.wake)
	}
}

// remove forgets a closed backend. Its owner goes on only if it is known to have left nothing there. The caller holds mu.
func (p *Pool) remove(b *backend) {
	if c := b.owner; c != nil && (b.pinned || b.isSuspect()) {
		c.end(errStateLost)
		p.endSiblings(b)
	} else if c != nil {
		c.lost = loss{b.fatal.Load(), b.outages, b.scanned}
		c.mayDefer.Store(false) // so that a BEGIN learns whether the session goes on
	}
	p.disown(b)
	p.backends = slices.DeleteFunc(p.backends, func(other *backend) bool { return other == b })
	if !b.extra {
		p.reserve(b.group, -1)
	}
	if b.group.countBackends() == 0 { // so that the waiters learn why
		b.group.refusedUntil = time.Time{}
	}
}

var errLockLost = ownError(adminShutdown, "terminating connection because the primary has stopped, and another session "+
	"with the same address and application_name has lost an advisory lock; connect again")

// endSiblings ends the other sessions of a program whose advisory lock went with the primary, as a direct
// connection would. Rails and Flyway keep a migration's lock on a session of its own. The caller holds mu.
func (p *Pool) endSiblings(b *backend) {
	owner, fatal := b.owner, b.fatal.Load()
	terminatedAlone := fatal != nil && p.drain == 0 && b.outages == p.o.Outages()
	if !b.holdsLock || terminatedAlone || owner.program() == "" {
		return
	}
	for c := range p.clients {
		if c.group == owner.group && c.key != nil && c.program() == owner.program() {
			c.end(errLockLost)
		}
	}
}

// program is the client's host and the application_name of its login, or "" if it gave none.
func (c *client) program() string {
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	if name := c.params["application_name"]; name != "" {
		return host + " " + name
	}
	return ""
}

// leave frees what an ended session has held, and keeps its backend for the next client if a reset cleans that.
func (c *client) leave() {
	p := c.pool
	c.mu.Lock()
	b := c.active
	c.active = nil
	for _, s := range c.spools {
		s.close()
	}
	c.mu.Unlock()
	if b != nil {
		b.close()
		<-b.closed
		p.put(b)
	} else if b, _ = c.claimOwn(false); b != nil {
		if !b.pinned {
			b.settle()
		}
		// A reset leaves a custom setting at '', where the database's code may expect NULL of a new session.
		readsCustomSettings := len(b.group.watch.current.Load().names) > 0
		if b.pinned || b.indelible || readsCustomSettings || !p.o.Shared && b.prepareFor(nil, true) != nil {
			p.discard(b)
		} else {
			p.update(func() { p.disown(b); b.idleSince = time.Now() })
			p.put(b)
		}
	}
	p.update(func() {
		delete(p.clients, c)
		delete(p.byKey, string(c.key))
		if c.group == nil {
			return
		}
		c.group.options[c.options]--
		if c.group.options[c.options] == 0 {
			delete(c.group.options, c.options)
			delete(c.group.probing, c.options)
		}
	})
}

// sweep closes the idle backends that have no client, or are in the way of a drain or over the budget.
// It inspects those that may hold something, so that their owners can outlast a failover. The caller holds mu.
func (p *Pool) sweep(now time.Time) {
	p.budget.pinned = 0
	for _, b := range p.backends {
		if b.wasPinned {
			p.budget.pinned++
		}
	}
	excess := len(p.backends) - p.budget.total(now)
	idle := slices.DeleteFunc(slices.Clone(p.backends), func(b *backend) bool { return b.claimed })
	slices.SortFunc(idle, func(b, other *backend) int {
		if givesWayBefore(b, other) {
			return -1
		}
		return 1
	})
	for _, b := range p.backends {
		if b.extra {
			excess--
		}
	}
	for _, b := range idle {
		switch unused := now.Sub(b.idleSince); {
		case !b.pinned && (p.drain != 0 || excess > 0 || b.owner == nil && unused > linger):
			b.claimed, excess = true, excess-1
			p.work.Go(func() { p.retire(b) })
		case p.drain != 0 && b.scanned != nil, b.isSuspect() && unused > sweepInterval:
			b.claimed = true
			p.work.Go(func() { b.settle(); p.put(b) })
		}
	}
}
