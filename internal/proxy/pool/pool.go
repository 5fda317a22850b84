// Package pool makes PgBouncer's pool behave like Postgres. It stands on both sides of PgBouncer: in
// front it logs clients in, and behind it gives each transaction a backend that has its own client's
// state and nobody else's. ../DESIGN.md has the reasons.
package pool

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// ErrNoPrimary is returned by Options.Dial while new connections are held.
var ErrNoPrimary = errors.New("no route")

// Options configure a Pool.
type Options struct {
	// Dial makes one attempt to reach the primary. After an error, changed is closed when another may succeed.
	Dial       func() (s Server, changed <-chan struct{}, err error)
	DialPooler func(context.Context) (net.Conn, error)
	// Outage says why no client would reach the primary now, or returns "".
	Outage func() string
	Size   int
	Wait   time.Duration // how long a client may wait for a backend
	Shared bool          // do not reset backends between clients
	Log    *slog.Logger
}

// Pool serves the pooled port. Its methods may be called concurrently.
type Pool struct {
	o        Options
	secret   string // begins each client's tag
	handover []byte // begins PgBouncer's query that announces a client
	work     sync.WaitGroup
	idle     idleList

	hasLogins chan struct{}
	logins    atomic.Pointer[api.ProxyLogins]
	draining  atomic.Bool
	wake      chan struct{}
	status    atomic.Pointer[Status]

	waited, resets, timeouts, refusals, failedLogins atomic.Int64

	mu       sync.Mutex
	clients  map[string]*client  // by tag
	groups   map[string]*group   // by alias
	known    map[login]time.Time // when Postgres last admitted them
	standing map[login]refusal
}

// New returns a pool that needs Run, and holds its clients until SetLogins.
func New(o Options) *Pool {
	p := &Pool{o: o, secret: rand.Text(), hasLogins: make(chan struct{}), wake: make(chan struct{}, 1), clients: map[string]*client{},
		groups: map[string]*group{}, known: map[login]time.Time{}, standing: map[login]refusal{}}
	p.handover = []byte("SET application_name='" + p.secret)
	p.status.Store(&Status{})
	return p
}

// Wait returns when the goroutines that Serve and ServeSlot left behind have ended.
func (p *Pool) Wait() {
	p.work.Wait()
	for _, e := range p.idle.entries {
		e.backend.close()
	}
}

// SetLogins replaces the roles that may log in.
func (p *Pool) SetLogins(logins *api.ProxyLogins) {
	if p.logins.Swap(logins) == nil {
		close(p.hasLogins)
	}
}

// HasLogins reports whether SetLogins has been called.
func (p *Pool) HasLogins() bool { return p.logins.Load() != nil }

// verifierOf returns a role's verifier, or else why the agent sends none, if it says.
func (p *Pool) verifierOf(role string) (verifier, excluded string) {
	l := p.logins.Load()
	return cmp.Or(l.Verifiers[role], l.NoLogin[role]), l.Excluded[role]
}

// SetDraining makes the pool close each backend that is not in a transaction.
func (p *Pool) SetDraining(on bool) {
	if !p.draining.Swap(on) && on {
		p.sweepNow()
	}
}

func (p *Pool) sweepNow() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// Disconnect ends the sessions of a role, and returns how many there were.
func (p *Pool) Disconnect(role string) (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.clients {
		if c.group != nil && c.group.name.role == role && c.ctx.Err() == nil {
			c.end(ownError(adminShutdown, "terminating connection due to administrator command"))
			n++
		}
	}
	return n
}

func (p *Pool) add(c *client) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clients[c.tag] = c
}

// join puts an authenticated client into its group.
func (p *Pool) join(c *client, name login, v verifier, key []byte) {
	alias := hex.EncodeToString(sign([]byte(p.secret), fmt.Sprintf("%q %q %x", name.role, name.database, v.storedKey))[:16])
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.groups[alias] == nil {
		p.groups[alias] = &group{pool: p, name: name, alias: alias, verifier: v, key: key, spare: make(chan struct{}, 1), admissions: map[string]*admission{}}
	}
	c.group = p.groups[alias]
	c.group.clients++
}

func (p *Pool) remove(c *client) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.clients, c.tag)
	if c.group != nil {
		c.group.clients--
		c.group.leftAt = time.Now()
	}
}

func (p *Pool) clientByTag(tag string) *client {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.clients[tag]
}

// clientByKey takes the process ID and the secret of a cancel request.
func (p *Pool) clientByKey(key []byte) *client {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.clients {
		if subtle.ConstantTimeCompare(c.key[:], key) == 1 {
			return c
		}
	}
	return nil
}
