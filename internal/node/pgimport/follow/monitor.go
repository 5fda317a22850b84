package follow

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/relay"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	monitorInterval = 5 * time.Second
	observeTimeout  = 20 * time.Second
	// ReadyLag is how soon the target must reach a position that the source has just reported.
	ReadyLag = time.Second
	// costFactor times the duration of a schema comparison is the pause before the next.
	costFactor = 4
	maxSamples = 20_000 // more than a day
)

// Observation is what the monitor last saw.
type Observation struct {
	Err        error
	Retained   *int64
	LagBytes   *int64
	LagSeconds *float64
	CaughtUp   bool
	Blockers   []string
}

// Monitor observes the source on a schedule and for status requests, with one connection.
type Monitor struct {
	session      *session.Session
	findBlockers func(context.Context, connect.Pair) ([]string, error)

	relay  atomic.Pointer[relay.Relay]
	latest atomic.Pointer[Observation]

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

// NewMonitor returns a monitor that observes nothing until Watch. findBlockers says why a cutover would be refused.
func NewMonitor(s *session.Session, findBlockers func(context.Context, connect.Pair) ([]string, error)) *Monitor {
	return &Monitor{session: s, findBlockers: findBlockers}
}

// Relay returns the relay that is being watched, or nil.
func (m *Monitor) Relay() *relay.Relay { return m.relay.Load() }

// Latest returns nil if there is none. It contacts no server.
func (m *Monitor) Latest() *Observation { return m.latest.Load() }

// Watch runs the monitor until the result is called. rel may be nil.
func (m *Monitor) Watch(ctx context.Context, rel *relay.Relay) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	m.mu.Lock()
	m.ctx = ctx
	m.relay.Store(rel)
	m.mu.Unlock()
	var loop sync.WaitGroup
	loop.Go(func() {
		for wait.Sleep(ctx, monitorInterval) {
			m.Observe(false)
		}
	})
	return func() {
		cancel()
		loop.Wait()
		m.mu.Lock()
		defer m.mu.Unlock()
		pgsql.Close(m.source)
		m.relay.Store(nil)
		m.latest.Store(nil)
	}
}

// Observe refreshes the observation unless that would burden the source. Only a status request
// needs the blockers, which take the most work.
func (m *Monitor) Observe(withBlockers bool) *Observation {
	m.mu.Lock()
	defer m.mu.Unlock()
	st := m.session.Store.State()
	watching := m.ctx != nil && m.ctx.Err() == nil
	if !watching || st.Phase.SourceMayBeClosed() {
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
	o := &Observation{}
	began := time.Now()
	o.Err = m.observeSlot(ctx, o)
	if needsBlockers := withBlockers && st.Phase == st.WaitingPhase(); o.Err == nil && needsBlockers {
		began = time.Now()
		o.Blockers, o.Err = m.observeBlockers(ctx)
	}
	if o.Err == nil {
		m.failures = 0
		if withBlockers {
			m.next = time.Now().Add(min(costFactor*time.Since(began), monitorInterval))
		}
	} else {
		m.failures++
		pgsql.Close(m.source)
		m.next = time.Now().Add(connect.Backoff(m.failures))
	}
	m.latest.Store(o)
	return o
}

func (m *Monitor) observeSlot(ctx context.Context, o *Observation) (err error) {
	s := m.session
	if m.source == nil || pgsql.Exec(ctx, m.source, "SELECT") != nil {
		pgsql.Close(m.source)
		if m.source, err = s.Source.Connect(ctx); err != nil {
			return err
		}
	}
	if s.Store.State().Offline {
		o.CaughtUp = true
		return nil
	}
	if o.Retained, err = pgsql.Value[*int64](ctx, m.source, `SELECT (SELECT (pg_current_wal_lsn() - restart_lsn)::int8
		FROM pg_replication_slots WHERE slot_name = $1)`, s.Store.State().Name()); err != nil {
		return err
	}
	rel := m.relay.Load()
	if rel == nil {
		return nil
	}
	end, err := pgsql.QueryLSN(ctx, m.source, "pg_current_wal_flush_lsn()")
	if err != nil {
		return err
	}
	now, status := time.Now(), rel.Status()
	o.LagBytes = new(max(int64(end)-int64(status.Applied), 0))
	if len(m.pending) < maxSamples {
		m.pending = append(m.pending, sample{now, end})
	}
	m.pending = slices.DeleteFunc(m.pending, func(x sample) bool { return x.lsn <= status.Applied })
	o.LagSeconds = new(0.0)
	if len(m.pending) > 0 {
		o.LagSeconds = new(now.Sub(m.pending[0].at).Round(100 * time.Millisecond).Seconds())
	}
	if status.Failure == nil {
		soon, cancel := context.WithTimeout(ctx, ReadyLag)
		defer cancel()
		o.CaughtUp = rel.Await(soon, end) == nil
	}
	return nil
}

func (m *Monitor) observeBlockers(ctx context.Context) ([]string, error) {
	s := m.session
	target, err := s.Member.Connect(ctx, s.Store.State().Database, nil)
	if err != nil {
		return nil, err
	}
	defer pgsql.Close(target)
	return m.findBlockers(ctx, connect.Pair{Source: m.source, Target: target})
}
