package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// portKind is also the value of the metrics' port label.
type portKind string

const (
	portWrite  portKind = "write"
	portRead   portKind = "read"
	portPooled portKind = "pooled" // the pool's connections to the primary
)

// avoidFor is how long the read port skips a standby after a failed dial.
const avoidFor = 2 * time.Second

// router owns the topology and the sessions that depend on it.
type router struct {
	id     string
	maxLag int64
	log    *slog.Logger

	mu       sync.Mutex
	top      topology
	changed  chan struct{}         // closed and replaced when routes or a drain change
	agents   map[string]agentState // by configured address
	sessions map[*session]struct{}
	open     map[portKind]int // counts sessions
	reader   string           // the read port's standby
	avoid    map[string]time.Time
	resets   int
	outages  int // times that the primary has changed or closed
}

// agentState is the outcome of the last contact with an agent.
type agentState struct {
	node string // empty until it has answered
	err  error  // nil while it is connected and believed

	transactions []string // see protocol.Update
}

// session is one connection to Postgres, from before the dial until it is closed.
type session struct {
	kind          portKind
	node, address string
	onPrimary     bool
	roots         []byte
	trustsLocal   bool
	stale         atomic.Bool // its standby lags, so it may only finish what it has begun

	ctx   context.Context // ends when the session must be reset
	reset context.CancelFunc
}

func newRouter(id string, top topology, maxLag int64, log *slog.Logger) *router {
	return &router{id: id, top: top, maxLag: maxLag, log: log, changed: make(chan struct{}), agents: map[string]agentState{},
		sessions: map[*session]struct{}{}, open: map[portKind]int{}, avoid: map[string]time.Time{}}
}

// view returns the topology and a channel that is closed at its next relevant change.
func (r *router) view() (topology, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.top, r.changed
}

// notify wakes everything that waits for a change. The caller holds mu.
func (r *router) notify() {
	close(r.changed)
	r.changed = make(chan struct{})
}

// update applies what the agent at address has sent. It returns an error if that was ignored.
func (r *router) update(address string, from cluster.Identity, u protocol.Update) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	next, err := r.top.apply(from, u)
	r.agents[address] = agentState{string(from.Name), err, u.Transactions}
	if err == nil {
		r.adopt(next)
	}
	return err
}

// disconnected records why the agent at address sends nothing.
func (r *router) disconnected(address string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := r.agents[address]
	r.agents[address] = agentState{node: before.node, err: err}
	if before.err == nil && before.node != "" {
		r.adopt(r.top.lost(before.node))
	}
}

// forget drops an agent that is no longer watched.
func (r *router) forget(address string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.agents, address)
}

// adopt replaces the topology and resets the sessions that it rules out. The caller holds mu.
func (r *router) adopt(next topology) {
	old := r.top
	r.top = next
	if next.term != old.term {
		r.resetLocked("the primary was deposed", func(s *session) bool { return s.onPrimary || s.node == old.primary })
	}
	if next.term != old.term || old.writable() && !next.writable() {
		r.outages++
	}
	moved := !slices.Equal(next.members.Hosts, old.members.Hosts) || !maps.Equal(next.resolved, old.resolved)
	if moved {
		r.resetLocked("the member has left", func(s *session) bool { return next.postgres(s.node) == "" })
	}
	switch {
	case next.writable() && (!old.writable() || next.term != old.term):
		r.log.Info("routing to the primary", "primary", next.primary, "epoch", next.term.Epoch)
	case old.writable() && !next.writable():
		r.log.Info("holding new connections", "reason", r.problemLocked())
	}
	if moved || next.term != old.term || next.primary != old.primary || next.open != old.open || next.drain != old.drain {
		r.notify()
	}
}

func (r *router) resetLocked(reason string, match func(*session) bool) {
	n := 0
	for s := range r.sessions {
		if s.ctx.Err() == nil && match(s) {
			s.reset()
			n++
		}
	}
	r.resets += n
	if n > 0 {
		r.log.Warn("reset connections", "count", n, "reason", reason)
	}
}

// checkLag is called once per monitorInterval.
func (r *router) checkLag() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.top = r.top.checked()
}

// resetReaders resets the read port's sessions on a standby.
func (r *router) resetReaders(node, reason string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resetLocked(reason, func(s *session) bool { return s.kind == portRead && s.node == node && node != r.top.primary })
}

// markStale says whether the read port's sessions on a node may start new work.
func (r *router) markStale(node string, stale bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for s := range r.sessions {
		if s.kind == portRead && s.node == node {
			s.stale.Store(stale)
		}
	}
}

// admit reports whether a client's bytes may pass, and otherwise resets its session. The proxy cannot
// read an encrypted session, but a client that waits for a running statement sends nothing, and the
// standby's agent knows who is inside a transaction. from is the address that the server sees.
func (r *router) admit(s *session, from string) bool {
	if !s.stale.Load() {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.top.stale(s.node, r.maxLag) { // it has caught up since the last check
		return true
	}
	for _, a := range r.agents {
		if a.node == s.node && slices.Contains(a.transactions, from) {
			return true
		}
	}
	r.resetLocked(s.node+" lags more than max_lag or has stopped replaying, or its lag is unknown", func(o *session) bool { return o == s })
	return false
}

// acquire registers a session on the port's current node, which the caller must release. If there is
// no such node, it returns nil and a channel to wait on.
func (r *router) acquire(ctx context.Context, kind portKind) (*session, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := &session{kind: kind}
	if kind == portRead {
		r.reader = r.top.standby(r.reader, r.id, r.maxLag, func(node string) bool { return r.top.refusing[node] || time.Since(r.avoid[node]) < avoidFor })
		s.node = r.reader
	}
	if s.node == "" {
		if !r.top.writable() {
			return nil, r.changed
		}
		s.node, s.onPrimary, s.roots = r.top.primary, true, r.top.roots
	}
	s.address, s.trustsLocal = r.top.postgres(s.node), r.top.trusting[s.node]
	s.ctx, s.reset = context.WithCancel(ctx)
	r.sessions[s] = struct{}{}
	r.open[kind]++
	return s, r.changed
}

func (r *router) release(s *session) {
	s.reset()
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.sessions, s)
	r.open[s.kind]--
}

func (r *router) countOutages() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.outages
}

// poke sends the agents a report now.
func (r *router) poke() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.notify()
}

// dialFailed releases a session that did not reach its server.
func (r *router) dialFailed(s *session) {
	r.mu.Lock()
	r.avoid[s.node] = time.Now()
	r.mu.Unlock()
	r.release(s)
}

// servers returns the address of each node on which a port has sessions.
func (r *router) servers(kind portKind) map[string]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[string]string{}
	for s := range r.sessions {
		if s.kind == kind {
			out[s.node] = s.address
		}
	}
	return out
}

// routerState is a snapshot for reports and metrics.
type routerState struct {
	top       topology
	problem   string
	sessions  map[portKind]int
	connected []string // members whose agents are heard
	resets    int
	wentBack  error // why the primary's own agent is not believed, if it reports an earlier term
}

func (r *router) state() routerState {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := routerState{top: r.top, problem: r.problemLocked(), sessions: maps.Clone(r.open), resets: r.resets}
	for _, a := range r.agents {
		if a.err == nil && !slices.Contains(s.connected, a.node) {
			s.connected = append(s.connected, a.node)
		}
		if _, stale := errors.AsType[staleError](a.err); stale && a.node == r.top.primary {
			s.wentBack = a.err
		}
	}
	return s
}

// problemLocked says why new connections are held, or returns "".
func (r *router) problemLocked() string {
	t := &r.top
	var failures []string
	for address, a := range r.agents {
		if a.err != nil {
			failures = append(failures, fmt.Sprintf("%s: %v", address, a.err))
		}
	}
	slices.Sort(failures)
	primary, _ := t.members.Host(cluster.NodeID(t.primary))
	switch {
	case t.writable():
		return ""
	case t.drain != 0:
		return "a switchover or restart of " + t.primary + " is in progress"
	case len(r.agents) == 0:
		return "no agent has answered yet"
	case len(failures) == len(r.agents) && len(t.members.Hosts) == 0:
		return "no agent is usable (" + strings.Join(failures, "; ") + "); if the cluster has moved to other hosts, list them under `agents` in proxy.yaml"
	case len(failures) == len(r.agents):
		return "no agent is usable (" + strings.Join(failures, "; ") + ")"
	case t.term == protocol.Term{}:
		return "the agents have not read the cluster state yet"
	case t.primary == "":
		return fmt.Sprintf("epoch %d has no primary yet", t.term.Epoch)
	case r.agents[primary.Address].err != nil:
		return fmt.Sprintf("cannot use the agent of primary %s: %v", t.primary, r.agents[primary.Address].err)
	}
	return "primary " + t.primary + " is not accepting writes"
}
