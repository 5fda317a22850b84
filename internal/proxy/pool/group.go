package pool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// admissionLife is how long Postgres's consent to one login also admits others like it.
	admissionLife = time.Second
	// linger is how long a group keeps its backends after its last client. DROP DATABASE waits 5 s for them.
	linger = 2 * time.Second
	// oldPasswordWait is how long a client waits for a backend if its password no longer opens one.
	oldPasswordWait = 2 * time.Second
)

// login names whom Postgres admits or refuses.
type login struct{ role, database string }

// group is the clients that share backends: those with one role, database and password. So a client
// never uses a backend that logged in with a newer password than its own.
type group struct {
	pool     *Pool
	name     login
	alias    string // the database that PgBouncer sees
	verifier verifier
	key      []byte

	generation  atomic.Int64 // rises when a login finds other defaults
	backends    atomic.Int64
	starvedAt   atomic.Int64 // when a client last gave up, unless a transaction has begun since
	lastRefusal atomic.Int64 // when Postgres last refused another backend
	lastLoss    atomic.Int64 // see noteLoss

	busy  atomic.Int64  // slots that have a backend
	spare chan struct{} // held by the client that uses the spare slot

	clients int       // guarded by pool.mu
	leftAt  time.Time // guarded by pool.mu

	mu         sync.Mutex
	defaults   string
	admissions map[string]*admission // by startup parameters
}

// admission is the outcome of a real login with a client's startup parameters.
type admission struct {
	done chan struct{}
	at   time.Time

	err            error
	status         map[string]string
	settings       settings
	initial, fixed settings // see backend
	generation     int64
	database       string
	warnings       []byte
}

// noteLoss outdates the admissions, because a backend has ended unasked. That precedes the dropping or
// renaming of its database, after which the name may belong to another.
func (g *group) noteLoss() { g.lastLoss.Store(time.Now().UnixNano()) }

func (g *group) slotFreed() {
	g.busy.Add(-1)
	g.starvedAt.Store(0)
}

func (a *admission) expired(lastLoss int64) bool {
	select {
	case <-a.done:
		return a.err != nil || time.Since(a.at) > admissionLife || a.at.UnixNano() < lastLoss
	default:
		return false
	}
}

// admit asks Postgres whether it would accept this login now. That covers every rule, right and
// limit, without the pool knowing any of them.
func (g *group) admit(ctx context.Context, params map[string]string) (*admission, error) {
	if g.pool.idle.hasDead(g) {
		g.noteLoss()
	}
	for key := fmt.Sprintf("%q", params); ; {
		g.mu.Lock()
		maps.DeleteFunc(g.admissions, func(_ string, a *admission) bool { return a.expired(g.lastLoss.Load()) })
		a, asked := g.admissions[key]
		if !asked {
			a = &admission{done: make(chan struct{})}
			g.admissions[key] = a
		}
		g.mu.Unlock()
		if !asked {
			a.err, a.at = g.probe(ctx, params, a), time.Now()
			a.err = cmp.Or(ctx.Err(), a.err) // why this client has ended is no answer for the others
			close(a.done)
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-a.done:
		}
		if _, refused := errors.AsType[*sqlError](a.err); a.err == nil || refused {
			return a, a.err
		}
		if !asked { // the connection failed; a client that only waited for another's attempt makes its own at once
			time.Sleep(retryLogin)
		}
	}
}

func (g *group) probe(ctx context.Context, params map[string]string, a *admission) error {
	b, err := g.login(ctx, params)
	for isFull(err) { // perhaps only because of the group's own backends
		own := g.borrow(ctx, nil)
		if own == nil && g.backends.Load() == 0 || ctx.Err() != nil {
			break
		} else if own != nil {
			own.logout(time.Second)
		}
		b, err = g.login(ctx, params)
	}
	if err != nil {
		g.pool.refused(g.name, err)
		return err
	}
	defer b.logout(time.Second)
	var custom []string
	for name, value := range params {
		custom = customNames(custom, []byte(name+" "+strings.ReplaceAll(value, "-c", " ")))
	}
	a.status, a.database, a.warnings = maps.Clone(b.status), b.database, b.warnings
	a.initial, a.fixed = b.initial, b.fixed
	if a.settings, err = b.rehearse(custom, len(params) > 0); err != nil {
		g.pool.refused(g.name, err)
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if b.defaults != g.defaults {
		g.defaults = b.defaults
		g.generation.Add(1)
	}
	a.generation = g.generation.Load()
	return nil
}

// rehearse returns the startup settings of a new backend, and runs what a change of clients would. A
// session that the pool could not serve is then refused at its login, with the reason.
func (b *backend) rehearse(custom []string, hasOptions bool) (s settings, err error) {
	if s, _, err = b.inspect(custom); s["role"] == "none" || !hasOptions {
		delete(s, "role")
	}
	if err == nil && !b.group.pool.o.Shared {
		_, err = b.read(memorySQL)
	}
	if err == nil && len(s) > 0 {
		_, err = b.read("SET ROLE NONE; " + s.restoreSQL())
	}
	switch e, refused := errors.AsType[*sqlError](err); {
	case refused && e.Code == insufficientPrivilege:
		err = ownError(e.Code, "the pool cannot keep this session's state: "+e.Message+"; grant that right, or use the direct port")
	case refused && e.Code == cannotChangeSetting:
		err = ownError(e.Code, "the pool cannot apply a startup option: "+e.Message+"; use the direct port")
	}
	return s, err
}

// noteDefaults makes the next login outdate the backends if b differs from them, even if the change
// is undone before that login.
func (g *group) noteDefaults(b *backend) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if b.defaults != g.defaults {
		g.defaults = ""
	}
}

func isFull(err error) bool {
	e, ok := errors.AsType[*sqlError](err)
	return ok && e.Code == tooManyConnections
}

// connect returns an idle backend, or else a fresh one. If Postgres refuses that, the group's clients
// go on with those that they have, as direct sessions would. Once there are none, it returns the refusal.
func (g *group) connect(c *client) (b *backend, fresh bool, err error) {
	if b = g.pool.take(g, c); b != nil {
		return b, false, nil
	}
	for began := time.Now(); ; {
		if refusal := g.lastRefusal.Load(); time.Since(time.Unix(0, refusal)) < admissionLife {
			if b = g.borrow(c.ctx, c); b != nil {
				return b, false, nil
			}
		}
		if b, err = g.login(c.ctx, nil); err == nil {
			g.noteDefaults(b)
		}
		e, refused := errors.AsType[*sqlError](err)
		if !refused || c.ctx.Err() != nil {
			return b, true, err
		}
		g.lastRefusal.Store(time.Now().UnixNano())
		none := g.backends.Load() == 0
		if e.Code == invalidPassword && (none || time.Since(began) > oldPasswordWait) { // a new session would not have to wait
			err, none = ownError(invalidPassword, "the role's password was set again or has expired since this session began, so it gets no further server connection; connect again"), true
		}
		if none {
			g.pool.refused(g.name, err)
			return nil, false, err
		}
	}
}

// borrow is Pool.take, but gives a busy backend some time to become idle.
func (g *group) borrow(ctx context.Context, c *client) *backend {
	for timeout := time.After(admissionLife); ; {
		changed := g.pool.idle.watch()
		if b := g.pool.take(g, c); b != nil || g.backends.Load() == 0 {
			return b
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		case <-timeout:
			return nil
		}
	}
}
