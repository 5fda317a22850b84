// Package pool serves the pooled port. A client keeps its own backend until a drain or a shortage of
// connections, and then gets another that has its state and nobody else's. ../DESIGN.md has the reasons.
package pool

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// ErrNoPrimary is returned by Options.Dial while new connections are held.
var ErrNoPrimary = errors.New("no route")

// Server is a connection to the primary, on which TLS has started.
type Server struct {
	Conn    *tls.Conn // closed by the proxy if the primary is deposed
	Release func()    // called once, when the pool has closed Conn
}

// Options configure a Pool.
type Options struct {
	// Dial makes one attempt to reach the primary. After an error, changed is closed when another may succeed.
	Dial func() (s Server, changed <-chan struct{}, err error)
	// Outage says why no client would reach the primary now, or returns "".
	Outage func() string
	// Outages counts the times that the primary has changed or has stopped accepting writes.
	Outages func() int
	Drained func() // called when a drain is complete; must not call the pool

	Size   int           // backends per role and database; 0 for no limit but the budget
	Wait   time.Duration // how long a client may wait for a backend
	Shared bool          // do not reset backends between clients
	Log    *slog.Logger

	SpoolDir string // holds the texts of long prepared statements
}

// Pool serves the pooled port. Its methods may be called concurrently.
type Pool struct {
	o      Options
	secret string // salts the mock verifiers
	work   sync.WaitGroup

	hasLogins chan struct{}
	logins    atomic.Pointer[protocol.Logins]
	status    atomic.Pointer[Status]
	// These admit connections beyond the limits.
	probing   *semaphore.Weighted // see client.probe
	preparing chan struct{}       // see client.await

	probeLine chan struct{} // see acquireProbe

	waited, resets, timeouts, refusals, failedLogins atomic.Int64

	mu sync.Mutex
	allocator
	redispatch *time.Timer
	probed     time.Time // when the last probe ended; zero if it failed
	drain      uint64    // see SetDrain
	announced  uint64    // the last drain that was complete
	clients    map[*client]struct{}
	byKey      map[string]*client // those that have logged in
	groups     map[groupKey]*group
	catalogs   map[string]*catalogCache // by database
	known      map[login]time.Time      // when Postgres last admitted them
	standing   map[login]refusal
}

// New returns a pool that needs Run, and holds its clients until SetLogins.
func New(o Options) *Pool {
	p := &Pool{o: o, secret: rand.Text(), hasLogins: make(chan struct{}), probing: semaphore.NewWeighted(allProbes), preparing: make(chan struct{}, 1),
		probeLine: make(chan struct{}, 1), clients: map[*client]struct{}{}, byKey: map[string]*client{}, groups: map[groupKey]*group{}, catalogs: map[string]*catalogCache{},
		known: map[login]time.Time{}, standing: map[login]refusal{}}
	p.budget.size = o.Size
	p.redispatch = time.AfterFunc(math.MaxInt64, func() { p.update(func() {}) })
	p.status.Store(&Status{})
	return p
}

// update changes what mu guards, and then serves the queue.
func (p *Pool) update(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
	if p.drain != 0 {
		if p.announced != p.drain && p.isDrained() {
			p.announced = p.drain
			p.o.Drained()
		}
	} else if len(p.queued) > 0 && p.dispatch(time.Now()) {
		p.redispatch.Reset(turnGap)
	}
}

// SetLogins replaces the roles that may log in.
func (p *Pool) SetLogins(logins *protocol.Logins) {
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

// SetPools says how many pools share the server. It is 0 if the agent does not count them.
func (p *Pool) SetPools(n int) { p.update(func() { p.budget.pools = n }) }

// stopping is the drain that never ends.
const stopping = math.MaxUint64

// SetDrain begins the drain with this ID, or ends a drain if that is 0. During a drain no transaction
// begins, and each backend that is not pinned is closed when its transaction ends.
func (p *Pool) SetDrain(id uint64) {
	p.update(func() {
		if p.drain == stopping || p.drain == id {
			return
		}
		p.drain = id
		p.sweep(time.Now())
		for _, g := range p.groups {
			clear(g.admissions)
		}
		for c := range p.clients {
			wait.Signal(c.wake)
		}
	})
}

// Drained returns the ID of the current drain once only idle, pinned backends are left, and else 0.
func (p *Pool) Drained() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isDrained() {
		return 0
	}
	return p.drain
}

// isDrained needs mu.
func (p *Pool) isDrained() bool {
	for _, b := range p.backends {
		if b.claimed || !b.pinned {
			return false
		}
	}
	return true
}

// Stop lets the open transactions finish until ctx ends, and then ends all sessions.
func (p *Pool) Stop(ctx context.Context) {
	p.SetDrain(stopping)
	_ = wait.Until(ctx, retryLogin, func() bool { return p.Drained() != 0 })
	p.endClients(func(*client) bool { return true }, ownError(adminShutdown, "terminating connection because the proxy is shutting down"))
}

// Wait returns when all backends are closed. Stop and every Serve must have returned.
func (p *Pool) Wait() { p.work.Wait() }

// Disconnect ends the sessions of a role, and returns how many there were.
func (p *Pool) Disconnect(role string) int {
	hasRole := func(c *client) bool { return c.group != nil && c.group.role == role }
	return p.endClients(hasRole, ownError(adminShutdown, "terminating connection due to administrator command"))
}

func (p *Pool) endClients(match func(*client) bool, why *sqlError) (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.clients {
		if match(c) && c.ctx.Err() == nil {
			c.end(why)
			n++
		}
	}
	return n
}

// clientByKey takes the process ID and the secret of a cancel request.
func (p *Pool) clientByKey(key []byte) *client {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.byKey[string(key)]
}
