package pool

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	sweepInterval = 250 * time.Millisecond
	// slowWait is the wait for a backend from which the pool is unhealthy.
	slowWait = 5 * time.Second
	// briefWait is the wait within which a client may leave without that counting as a failure.
	briefWait = 100 * time.Millisecond
	// remember is how long a failure is reported, unless the same clients succeed first.
	remember = time.Minute
	// These keep a report within api.MaxProxyReport.
	maxRefusals, maxRefusalText = 5, 300
)

// Status is at most sweepInterval old.
type Status struct {
	Clients, Waiting int
	Pinned, Budget   int
	LongestWait      time.Duration
	Problem          string   // why clients fail although there is a primary
	Refusals         []string // recent logins that failed for another reason than a wrong password

	// These only rise.
	Waited                                  time.Duration
	Resets, Timeouts, Refused, FailedLogins int
}

// Status describes the pool.
func (p *Pool) Status() Status { return *p.status.Load() }

// Problem is Status.Problem, but never one that has ended.
func (p *Pool) Problem() string {
	if p.Status().Problem == "" {
		return ""
	}
	return p.check().Problem
}

type refusal struct {
	text    string
	at      time.Time
	full    bool // the server has no connection for anybody
	lockout bool // it makes the proxy unhealthy, unless other logins work
}

// servesOthers reports whether a login that Postgres does not refuse has worked lately. The caller holds mu.
func (p *Pool) servesOthers() bool {
	for _, b := range p.backends {
		if _, refused := p.standing[b.group.login]; !refused {
			return true
		}
	}
	for name, at := range p.known {
		if _, refused := p.standing[name]; !refused && time.Since(at) < remember {
			return true
		}
	}
	return false
}

// noteGivingUp counts a client that cancelled or left while it waited for a backend, like one that timed out.
func (c *client) noteGivingUp() {
	since := c.queued.Load()
	if e, ended := errors.AsType[*sqlError](context.Cause(c.ctx)); ended && e.Code != queryCanceled {
		return
	}
	if since != 0 && time.Since(time.Unix(0, since)) > briefWait && c.group != nil && c.pool.o.Outage() == "" {
		c.pool.timeouts.Add(1)
		c.group.starvedAt.Store(time.Now().UnixNano())
	}
}

// refused records why a login failed. One client's mistake, such as a wrong database, does not make the
// proxy unhealthy. A full server does. So does a limit or a rule against clients that worked, or against the first,
// if it leaves nobody who is served.
func (p *Pool) refused(name login, err error) {
	e, ok := errors.AsType[*sqlError](err)
	if !ok || e.own && e.Code != invalidPassword && e.Code != notAuthorized && e.Code != insufficientPrivilege {
		return
	}
	p.refusals.Add(1)
	p.mu.Lock()
	defer p.mu.Unlock()
	text := fmt.Sprintf("role %.63q in database %.63q: %s", name.role, name.database, strings.TrimPrefix(e.Message, ownPrefix))
	r := refusal{text: strings.ToValidUTF8(text[:min(len(text), maxRefusalText)], ""), at: time.Now(),
		full:    e.isServerFull(),
		lockout: e.Code == tooManyConnections || e.own && e.Code == insufficientPrivilege || e.beforePassword && (!p.known[name].IsZero() || len(p.known) == 0)}
	old, listed := p.standing[name]
	if !listed && len(p.standing) >= maxRefusals && !r.lockout {
		return
	}
	p.standing[name] = r
	if old.text != r.text {
		p.o.Log.Warn("a pooled login was refused", "reason", r.text)
	}
}

// Run enforces the pool's limits until ctx ends.
func (p *Pool) Run(ctx context.Context) {
	for wait.Sleep(ctx, sweepInterval) {
		p.update(func() {
			p.sweep(time.Now())
			p.forgetUnused()
		})
		p.status.Store(p.check())
	}
}

// check ends the clients that have waited too long, and describes the rest.
func (p *Pool) check() *Status {
	outage := p.o.Outage()
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &Status{Clients: len(p.clients), Budget: p.budget.total(time.Now())}
	for _, b := range p.backends {
		if b.wasPinned {
			s.Pinned++
		}
	}
	var slowest *group
	for c := range p.clients {
		switch waited := c.waiting(); {
		case waited > briefWait && c.hasLeft():
			c.end(nil)
		case waited > p.o.Wait && c.dequeue(p.timeout(c.group, outage)):
			p.timeouts.Add(1)
			if c.group != nil && outage == "" {
				c.group.starvedAt.Store(time.Now().UnixNano())
			}
		case waited > 0:
			s.Waiting++
			if waited > s.LongestWait {
				s.LongestWait, slowest = waited, c.group
			}
		}
	}
	for _, g := range p.groups {
		if time.Since(time.Unix(0, g.starvedAt.Load())) < remember {
			s.Problem = "pooled clients timed out: " + g.describe()
		}
	}
	if slowest != nil && s.LongestWait > min(slowWait, p.o.Wait/2) {
		s.Problem = fmt.Sprintf("pooled clients have waited for %s: %s", s.LongestWait.Round(time.Second), slowest.describe())
	}
	maps.DeleteFunc(p.standing, func(_ login, r refusal) bool { return time.Since(r.at) > remember })
	servesNobody := len(p.standing) > 0 && !p.servesOthers()
	for _, r := range p.standing {
		s.Refusals = append(s.Refusals, r.text)
		if r.full || r.lockout && servesNobody {
			s.Problem = "Postgres refuses " + r.text
		}
	}
	slices.Sort(s.Refusals)
	s.Refusals = s.Refusals[:min(len(s.Refusals), maxRefusals)]
	s.Waited, s.Resets, s.Timeouts = time.Duration(p.waited.Load()), int(p.resets.Load()), int(p.timeouts.Load())
	s.Refused, s.FailedLogins = int(p.refusals.Load()), int(p.failedLogins.Load())
	return s
}

// describe needs pool.mu.
func (g *group) describe() string {
	p := g.pool
	limit := fmt.Sprintf("the proxy has %d, and its share of max_connections is %d", p.places, p.budget.total(time.Now()))
	if size := p.budget.perGroup(); size > 0 && g.places >= size {
		limit = fmt.Sprintf("pool_size is %d", size)
	}
	return fmt.Sprintf("role %.63q in database %.63q is using %d server connections (%s)", g.role, g.database, g.countBackends(), limit)
}

// timeout begins with PgBouncer's name for the error, which applications may look for.
func (p *Pool) timeout(g *group, outage string) *sqlError {
	text := fmt.Sprintf("query_wait_timeout: no server connection within %s: ", p.o.Wait)
	if g == nil || outage != "" {
		return ownError(cannotConnectNow, text+outage)
	}
	return ownError(tooManyConnections, text+g.describe())
}
