// Package proxyhub is the agent's side of `holdfast proxy`. It pushes the cluster's topology to the
// proxies, lists them, and drains them before a planned stop. No election ever waits for it.
package proxyhub

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// drainTimeout is how long pooled transactions get to finish.
	drainTimeout = 2 * time.Second
	// silentAfter is when a drain stops waiting for a proxy that says nothing.
	silentAfter = time.Second
	// drainLease ends a drain whose command is stuck.
	drainLease = 15 * time.Second
	// forgetAfter is how long status shows a proxy that vanished without saying so.
	forgetAfter = 5 * time.Minute
	maxProxies  = 1000
)

// Source is the hub's access to the agent. Only the methods with a context may block.
type Source interface {
	// State returns the agent's latest cluster state. It is zero until the agent has read one.
	State() cluster.ClusterState
	// Read is a linearizable read of the cluster state.
	Read(context.Context) (cluster.ClusterState, error)
	// Update returns what proxies need to know, except for what the hub adds.
	Update() protocol.Update
	// Logins returns the SCRAM verifiers of the roles that a pooler may admit.
	Logins(context.Context) (*protocol.Logins, error)
	// Full reports whether this member may have no free connection.
	Full(context.Context) bool
	// Transactions returns protocol.Update.Transactions.
	Transactions(context.Context) []string
	// Rejects reports whether pg_hba.conf admits nobody from an address.
	Rejects(net.IP) bool
}

// Hub serves the proxies that watch one agent.
type Hub struct {
	// Patience lengthens the waits of a drain, so that it outlasts a pause that the cluster's
	// profile tolerates. It must be set before the first Drain.
	Patience time.Duration

	source Source
	tls    *tls.Config
	log    *slog.Logger

	draining      chan struct{} // held for the length of a drain
	disconnecting sync.Mutex    // held for the length of a Disconnect
	wakeLogins    chan struct{}
	reported      chan struct{}

	mu           sync.Mutex
	changed      chan struct{}     // closed and replaced when the proxies must be told
	proxies      map[string]*entry // by credential and process
	drain        uint64
	drains       uint64
	logins       *protocol.Logins // replaced when they change; nil while unknown
	full         bool
	transactions []string // see protocol.Update
	disconnect   *protocol.Disconnect
}

type entry struct {
	protocol.Proxy
	conns int
}

// New returns a hub that accepts connections with conf, in which a client certificate is optional.
func New(source Source, conf *tls.Config, log *slog.Logger) *Hub {
	return &Hub{source: source, tls: conf, log: log, changed: make(chan struct{}), proxies: map[string]*entry{},
		draining: make(chan struct{}, 1), wakeLogins: make(chan struct{}, 1), reported: make(chan struct{}, 1),
		drains: uint64(time.Now().UnixMilli())} // so that no drain of another agent has the same ID
}

// Changed makes the hub send an update now. It never blocks.
func (h *Hub) Changed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.notify()
}

// notify needs mu.
func (h *Hub) notify() {
	close(h.changed)
	h.changed = make(chan struct{})
}

// Proxies lists the connected proxies and those that vanished recently.
func (h *Hub) Proxies() (list []protocol.Proxy) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.prune()
	for _, e := range h.proxies {
		p := e.Proxy
		p.Connected = e.conns > 0
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b protocol.Proxy) int {
		return cmp.Or(cmp.Compare(a.Label(), b.Label()), cmp.Compare(a.ID, b.ID))
	})
	return list
}

// Blocked reports whether a connected proxy cannot connect to this primary's Postgres.
func (h *Hub) Blocked(primary string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, e := range h.proxies {
		if e.conns > 0 && e.Blocked && e.Primary == primary {
			return true
		}
	}
	return false
}

// prune needs mu.
func (h *Hub) prune() {
	for key, e := range h.proxies {
		if e.conns == 0 && (e.Leaving || time.Since(e.LastSeen) > forgetAfter) {
			delete(h.proxies, key)
		}
	}
}

// register returns nil if there are too many proxies. A restarted proxy replaces its former entry.
func (h *Hub) register(name string, r protocol.Report) *entry {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.prune()
	key, p := name+"/"+r.ID, protocol.Proxy{Name: name, LastSeen: time.Now(), Report: r}
	for other, e := range h.proxies {
		if other != key && (e.Label() == p.Label() && e.conns == 0 || e.conns == 0 && len(h.proxies) >= maxProxies) {
			delete(h.proxies, other)
		}
	}
	if h.proxies[key] == nil {
		if len(h.proxies) >= maxProxies {
			return nil
		}
		h.proxies[key] = &entry{}
	}
	e := h.proxies[key]
	e.Proxy = p
	e.conns++
	wait.Signal(h.wakeLogins)
	return e
}

// unregister also forgets a proxy that is revoked, or whose successor is already connected.
func (h *Hub) unregister(e *entry, revoked bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	e.conns--
	for _, other := range h.proxies {
		revoked = revoked || other != e && other.conns > 0 && other.Label() == e.Label()
	}
	e.Leaving = e.Leaving || revoked
	wait.Signal(h.reported)
}

func (h *Hub) record(e *entry, r protocol.Report) {
	h.mu.Lock()
	defer h.mu.Unlock()
	e.Report, e.LastSeen = r, time.Now()
	wait.Signal(h.reported)
}

// Drain makes the proxies hold new connections, and waits up to drainTimeout until their poolers have
// closed all server connections. It describes each proxy that has not confirmed this. Unless it
// returns an error, the caller must call end once the primary has stopped or is to go on.
func (h *Hub) Drain(ctx context.Context) (end func(), unfinished []string, err error) {
	select {
	case h.draining <- struct{}{}:
	case <-ctx.Done():
		return nil, nil, context.Cause(ctx)
	}
	h.mu.Lock()
	h.drains++
	h.drain = h.drains
	h.notify()
	h.mu.Unlock()
	end = sync.OnceFunc(func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.drain = 0
		h.notify()
		<-h.draining
	})
	time.AfterFunc(drainLease+h.Patience, end)

	for began := time.Now(); ; {
		unfinished, waiting := h.undrained()
		if !waiting || time.Since(began) > drainTimeout+h.Patience {
			return end, unfinished, nil
		}
		select {
		case <-h.reported:
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			end()
			return nil, nil, context.Cause(ctx)
		}
	}
}

// undrained describes the proxies that have not confirmed the drain, and says whether one still may.
func (h *Hub) undrained() (unfinished []string, waiting bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.prune()
	for _, e := range h.proxies {
		switch silence := time.Since(e.LastSeen); {
		case e.Drained == h.drain:
		case e.conns == 0 || silence > silentAfter+h.Patience:
			unfinished = append(unfinished, fmt.Sprintf("proxy %s has not answered for %s", e.Label(), silence.Round(100*time.Millisecond)))
		default:
			unfinished, waiting = append(unfinished, fmt.Sprintf("proxy %s still has transactions open after %s", e.Label(), drainTimeout+h.Patience)), true
		}
	}
	slices.Sort(unfinished)
	return unfinished, waiting
}
