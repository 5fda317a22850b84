//go:build linux

package pgimport

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/relay"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	monitorInterval = 5 * time.Second
	observeTimeout  = 20 * time.Second
	// readyLag is how soon the target must reach a position that the source has just reported.
	readyLag = time.Second
	// costFactor times the duration of a schema comparison is the pause before the next.
	costFactor = 4
	maxSamples = 20_000 // more than a day
)

// observation is what the monitor last saw.
type observation struct {
	err        error
	retained   *int64
	lagBytes   *int64
	lagSeconds *float64
	caughtUp   bool
	blockers   []string
}

// monitor observes the source on a schedule and for status requests, with one connection.
type monitor struct {
	session      *session
	findBlockers func(context.Context, pair) ([]string, error)

	relay  atomic.Pointer[relay.Relay]
	latest atomic.Pointer[observation]

	mu       sync.Mutex // held during an observation
	ctx      context.Context
	source   *pgx.Conn
	failures int
	next     time.Time // no observation before this
	pending  []sample  // source positions that the target has not reached, oldest first
}

type sample struct {
	at  time.Time
	lsn wal.LSN
}

// newMonitor returns a monitor that observes nothing until watch. findBlockers says why a cutover would be refused.
func newMonitor(s *session, findBlockers func(context.Context, pair) ([]string, error)) *monitor {
	return &monitor{session: s, findBlockers: findBlockers}
}

// currentRelay returns the relay that is being watched, or nil.
func (m *monitor) currentRelay() *relay.Relay { return m.relay.Load() }

// lastObservation returns nil if there is none. It contacts no server.
func (m *monitor) lastObservation() *observation { return m.latest.Load() }

// watch runs the monitor until the result is called. rel may be nil.
func (m *monitor) watch(ctx context.Context, rel *relay.Relay) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	m.mu.Lock()
	m.ctx = ctx
	m.relay.Store(rel)
	m.mu.Unlock()
	var loop sync.WaitGroup
	loop.Go(func() {
		for wait.Sleep(ctx, monitorInterval) {
			m.observe(false)
		}
	})
	return func() {
		cancel()
		loop.Wait()
		m.mu.Lock()
		defer m.mu.Unlock()
		closeConn(m.source)
		m.relay.Store(nil)
		m.latest.Store(nil)
	}
}

// observe refreshes the observation unless that would burden the source. Only a status request
// needs the blockers, which take the most work.
func (m *monitor) observe(withBlockers bool) *observation {
	m.mu.Lock()
	defer m.mu.Unlock()
	st := m.session.store.state()
	if m.ctx == nil || m.ctx.Err() != nil || st.Phase == PhaseCutover || st.Phase.Opened() {
		return nil
	}
	if m.failures > 0 && time.Now().Before(m.next) {
		return m.latest.Load()
	}
	if withBlockers { // wait rather than report a stale readiness
		wait.Sleep(m.ctx, time.Until(m.next))
	}
	ctx, cancel := context.WithTimeout(m.ctx, observeTimeout)
	defer cancel()
	o := &observation{}
	began := time.Now()
	if o.err = m.observeSlot(ctx, o); o.err == nil && withBlockers && st.Phase == st.waitingPhase() {
		began = time.Now()
		o.blockers, o.err = m.observeBlockers(ctx)
	}
	if m.failures++; o.err == nil {
		if m.failures = 0; withBlockers {
			m.next = time.Now().Add(min(costFactor*time.Since(began), monitorInterval))
		}
	} else {
		closeConn(m.source)
		m.next = time.Now().Add(backoff(m.failures))
	}
	m.latest.Store(o)
	return o
}

func (m *monitor) observeSlot(ctx context.Context, o *observation) (err error) {
	s := m.session
	if m.source == nil || execAll(ctx, m.source, "SELECT") != nil {
		closeConn(m.source)
		if m.source, err = s.source.connect(ctx); err != nil {
			return err
		}
	}
	if s.store.state().Offline {
		o.caughtUp = true
		return nil
	}
	if o.retained, err = value[*int64](ctx, m.source, `SELECT (SELECT (pg_current_wal_lsn() - restart_lsn)::int8
		FROM pg_replication_slots WHERE slot_name = $1)`, s.store.state().name()); err != nil {
		return err
	}
	rel := m.relay.Load()
	if rel == nil {
		return nil
	}
	end, err := queryLSN(ctx, m.source, "pg_current_wal_flush_lsn()")
	if err != nil {
		return err
	}
	now, status := time.Now(), rel.Status()
	o.lagBytes = new(max(int64(end)-int64(status.Applied), 0))
	if len(m.pending) < maxSamples {
		m.pending = append(m.pending, sample{now, end})
	}
	m.pending = slices.DeleteFunc(m.pending, func(x sample) bool { return x.lsn <= status.Applied })
	if o.lagSeconds = new(0.0); len(m.pending) > 0 {
		o.lagSeconds = new(now.Sub(m.pending[0].at).Round(100 * time.Millisecond).Seconds())
	}
	if status.Failure == nil {
		soon, cancel := context.WithTimeout(ctx, readyLag)
		defer cancel()
		o.caughtUp = rel.Await(soon, end) == nil
	}
	return nil
}

func (m *monitor) observeBlockers(ctx context.Context) ([]string, error) {
	s := m.session
	target, err := s.host.connect(ctx, s.store.state().Database, nil)
	if err != nil {
		return nil, err
	}
	defer closeConn(target)
	return m.findBlockers(ctx, pair{m.source, target})
}
