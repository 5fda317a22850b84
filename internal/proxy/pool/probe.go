package pool

import (
	"context"
	"time"
)

// A probe is a login beyond the pool's limits. It asks Postgres about a client for which the pool has no place.

// allProbes is the capacity of Pool.probing, which the probes that may run at once divide among them.
const allProbes = 1 << 10

// probe gets an admission. It returns a claimed backend if the probe's can stay, which saves the
// client's first transaction another login.
func (c *client) probe() (*backend, error) {
	p := c.pool
	p.mu.Lock()
	turn := c.group.probeTurn(c.options)
	p.mu.Unlock()
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-c.ctx.Done():
		return nil, context.Cause(c.ctx)
	}
	b, err := c.tryProbe(false)
	if hasCode(err, tooManyConnections) { // the other probes may have reached that limit
		return c.tryProbe(true)
	}
	return b, err
}

// probeTurn returns the lock that lets one probe answer for all clients with these options. The caller holds pool.mu.
func (g *group) probeTurn(options string) chan struct{} {
	if g.probing[options] == nil {
		g.probing[options] = make(chan struct{}, 1)
	}
	return g.probing[options]
}

// acquireProbe returns the share of p.probing that it has taken, or 0 once needless reports true. Only the
// first in line asks that and computes its share, because the budget can change while the others wait.
func (p *Pool) acquireProbe(ctx context.Context, alone bool, needless func() bool) (share int64, err error) {
	select {
	case p.probeLine <- struct{}{}:
		defer func() { <-p.probeLine }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	for ctx.Err() == nil {
		if needless() {
			return 0, nil
		}
		share = allProbes
		if !alone {
			p.mu.Lock()
			share /= int64(p.budget.probes(p.places, time.Now()))
			p.mu.Unlock()
		}
		brief, cancel := context.WithTimeout(ctx, retryLogin)
		err = p.probing.Acquire(brief, share)
		cancel()
		if err == nil {
			return share, nil
		}
	}
	return 0, ctx.Err()
}

// probesAreSlow reports whether the last probe to end has succeeded after since, and none has ended for a while.
// The logins in line would then probably succeed too, and take the idle backends' places in the end.
func (p *Pool) probesAreSlow(since time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.probed.After(since) && time.Since(p.probed) > evictAfter
}

// tryProbe holds a share of Pool.probing for as long as the pool has a connection too many. If a place
// turns up first, it logs in there.
func (c *client) tryProbe(alone bool) (*backend, error) {
	p := c.pool
	if c.isAdmitted() {
		return nil, nil
	}
	var given grant
	joined, granted := time.Now(), false
	share, err := p.acquireProbe(c.ctx, alone, func() bool {
		if !alone {
			given, granted = c.grantAtLogin(p.probesAreSlow(joined))
		}
		return granted
	})
	if err != nil {
		return nil, context.Cause(c.ctx)
	}
	if granted {
		return c.redeem(given)
	}
	defer p.probing.Release(share)
	if c.isAdmitted() {
		return nil, nil
	}
	b, err := c.group.open(c.ctx, c.params, true)
	if err != nil {
		p.update(func() { p.probed = time.Time{} })
		return nil, err
	}
	p.update(func() { p.probed = time.Now() })
	if !c.takePlace() {
		p.discard(b)
		return nil, nil
	}
	p.update(func() { b.extra, b.owner, c.backend = false, c, b })
	return b, nil
}

func (c *client) isAdmitted() bool {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	return c.group.admission(c.options, time.Now()) != nil
}

// takePlace reserves a place that is free, or that another group's idle backend gives up.
func (c *client) takePlace() (reserved bool) {
	p, g := c.pool, c.group
	var given grant
	p.update(func() {
		if len(g.queue) > 0 || p.drain != 0 {
			return
		}
		now := time.Now()
		given, _, _ = p.choose(c, p.idleBackends(), now, now, true)
		if given.reserved {
			p.apply(g, given, now)
		}
	})
	if given.reserved && given.backend != nil && !p.retire(given.backend) {
		p.update(func() { p.reserve(g, -1) })
		return false
	}
	return given.reserved
}
