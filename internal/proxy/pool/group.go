package pool

import (
	"errors"
	"maps"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// admissionLife is how long Postgres's answer to one login also stands for others like it.
	admissionLife = time.Second
	// oldPasswordWait is how long a client waits for a backend if its password no longer opens one.
	oldPasswordWait = 2 * time.Second
)

// login names whom Postgres admits or refuses.
type login struct{ role, database string }

// groupKey keeps a client from using a backend that logged in with a newer password than its own.
type groupKey struct {
	login
	password string // the verifier
}

// group is the clients that can share backends.
type group struct {
	groupKey
	pool     *Pool
	verifier verifier
	key      []byte
	watch    catalogWatch

	starvedAt atomic.Int64 // when a client last gave up, unless a backend has become free since

	// pool.mu guards the rest.
	options      map[string]int // counts the clients by their startup parameters
	admissions   map[string]*profile
	probing      map[string]chan struct{} // see probeTurn
	places       int                      // see allocator
	queue        []*waiter
	served       time.Time // when a client last got a backend or a place
	refusedUntil time.Time // Postgres has refused a login, so the clients share what they have
}

// join puts an authenticated client into its group.
func (p *Pool) join(c *client, key groupKey, v verifier, clientKey []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.groups[key] == nil {
		p.groups[key] = &group{groupKey: key, pool: p, verifier: v, key: clientKey, options: map[string]int{}, admissions: map[string]*profile{},
			probing: map[string]chan struct{}{}, watch: catalogWatch{cache: p.useCatalog(key.database)}}
	}
	c.group = p.groups[key]
	c.group.options[c.options]++
}

// useCatalog returns a database's cache for a new group. The caller holds mu.
func (p *Pool) useCatalog(database string) *catalogCache {
	if p.catalogs[database] == nil {
		p.catalogs[database] = &catalogCache{}
	}
	p.catalogs[database].groups++
	return p.catalogs[database]
}

// forgetUnused drops the groups that have neither a client nor a backend, and then their catalogs. The caller holds mu.
func (p *Pool) forgetUnused() {
	for key, g := range p.groups {
		if len(g.options) == 0 && g.places == 0 {
			delete(p.groups, key)
			g.watch.cache.groups--
			g.watch.cache.used = time.Now()
		}
	}
	maps.DeleteFunc(p.catalogs, func(_ string, k *catalogCache) bool { return k.groups == 0 && time.Since(k.used) > remember })
}

// admit asks Postgres whether it accepts this login. That covers every rule, right and limit, without
// the pool knowing any of them. It returns a claimed backend if the login has opened one, or has found one without a client.
func (c *client) admit() (*backend, error) {
	p, g := c.pool, c.group
	for began := time.Now(); ; {
		given, ok := c.grantAtLogin(false)
		var b *backend
		var err error
		switch {
		case ok:
			if b, err = c.redeem(given); b != nil || err == nil && c.login != nil {
				return b, nil
			}
		case c.login != nil:
			return nil, nil
		default:
			if b, err = c.probe(); b != nil {
				return b, nil
			}
		}
		if e, ok := errors.AsType[*sqlError](err); ok && e.Code == tooManyConnections {
			if c.login != nil {
				return nil, nil
			}
			if c.makeRoom(e, began) {
				continue
			}
		}
		if err != nil {
			p.refused(g.login, err)
			return nil, err
		}
	}
}

// grantAtLogin also sets c.login, if Postgres has just admitted a client like c. See choose for mayTake.
func (c *client) grantAtLogin(mayTake bool) (given grant, ok bool) {
	p, g := c.pool, c.group
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	c.login = g.admission(c.options, now)
	if len(g.queue) > 0 || p.drain != 0 {
		return grant{}, false
	}
	if given, ok, _ = p.choose(c, p.idleBackends(), now, now, mayTake); ok {
		p.apply(g, given, now)
	}
	return given, ok
}

// admission needs pool.mu.
func (g *group) admission(options string, now time.Time) *profile {
	if a := g.admissions[options]; a != nil && now.Sub(a.finished) < admissionLife {
		return a
	}
	return nil
}

// makeRoom closes one of the pool's backends, because they may be what has reached a limit in Postgres.
// It waits a while for one to become idle, and reports false if there is none.
func (c *client) makeRoom(refusal *sqlError, since time.Time) bool {
	p, g := c.pool, c.group
	for time.Since(since) < p.o.Wait/2 {
		var victim *backend
		movable := 0
		p.update(func() {
			movable = g.placesBehind(refusal)
			for _, b := range p.backends {
				switch {
				case b.claimed || b.group != g && !refusal.isServerFull():
				case b.pinned:
					movable--
				case victim == nil || givesWayBefore(b, victim):
					victim = b
				}
			}
			if victim != nil {
				victim.claimed = true
			}
		})
		if victim != nil && p.retire(victim) {
			return true
		}
		if movable <= 0 || !wait.Sleep(c.ctx, turnGap) {
			break
		}
	}
	return false
}

// placesBehind counts the pool's places that may have caused a refusal for too many connections. The caller holds pool.mu.
func (g *group) placesBehind(refusal *sqlError) int {
	if refusal.isServerFull() {
		return g.pool.places
	}
	return g.places
}

// noteRefusal makes the group's clients go on with the backends that they have, as direct sessions would.
// It returns an error for a client that has waited since then and has no prospect of one.
func (g *group) noteRefusal(e *sqlError, since time.Time) error {
	p, hopeless := g.pool, false
	p.update(func() {
		hopeless = g.countBackends() == 0
		if e.Code == tooManyConnections {
			hopeless = g.placesBehind(e) == 0
		}
		if !hopeless && !e.isServerFull() { // the budget has shrunk for that
			g.refusedUntil = time.Now().Add(admissionLife)
		}
	})
	if e.Code == invalidPassword && (hopeless || time.Since(since) > oldPasswordWait) { // a new session would not have to wait
		hopeless = true
		e = ownError(invalidPassword, "the role's password was set again or has expired since this session began, so it gets no further server connection; connect again")
	}
	if !hopeless {
		return nil
	}
	p.refused(g.login, e)
	return e
}

// countBackends needs pool.mu.
func (g *group) countBackends() (n int) {
	for _, b := range g.pool.backends {
		if b.group == g {
			n++
		}
	}
	return n
}

// mayLogIn reports whether nothing is known against another login.
func (g *group) mayLogIn() bool {
	g.pool.mu.Lock()
	defer g.pool.mu.Unlock()
	return g.pool.logins.Load().Verifiers[g.role] == g.password && time.Now().After(g.refusedUntil)
}
