package session

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
)

// spareSession is an idle connection for the steps of a failover, where a fork and cold caches
// would add latency. The health probe replenishes it.
type spareSession struct {
	mu   sync.Mutex
	conn *pgx.Conn
	of   *postmaster.Server

	lentAt time.Time // when Take last returned a connection
}

// usualLoan is longer than the routine queries on the spare connection take.
const usualLoan = 200 * time.Millisecond

// Lease is a connection that its holder keeps across several steps. One goroutine uses it at a time.
type Lease struct {
	Conn *pgx.Conn          // nil until it is needed
	Of   *postmaster.Server // the server that conn belongs to
}

// Drop closes the connection.
func (w *Lease) Drop() {
	if w.Conn != nil {
		Close(w.Conn)
		w.Conn = nil
	}
}

// Take removes and returns the connection to s, or nil.
func (x *spareSession) Take(s *postmaster.Server) *pgx.Conn {
	x.mu.Lock()
	c, of := x.conn, x.of
	x.conn, x.of = nil, nil
	usable := c != nil && of == s && !c.IsClosed()
	if usable {
		x.lentAt = time.Now()
	}
	x.mu.Unlock()
	if c == nil || usable {
		return c
	}
	Close(c)
	return nil
}

// put keeps c, or closes it if there already is a spare.
func (x *spareSession) put(c *pgx.Conn, s *postmaster.Server) {
	x.mu.Lock()
	keep := x.conn == nil && !c.IsClosed()
	if keep {
		x.conn, x.of = c, s
	}
	x.mu.Unlock()
	if !keep {
		Close(c)
	}
}

func (x *spareSession) Has(s *postmaster.Server) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.conn != nil && x.of == s && !x.conn.IsClosed()
}

// IsDue reports whether there is no connection to s, and none that is about to come back. The
// agent's periodic tasks run at the same instants, so one of them usually has it when another looks.
func (x *spareSession) IsDue(s *postmaster.Server) bool {
	x.mu.Lock()
	isLent := x.conn == nil && time.Since(x.lentAt) < usualLoan
	x.mu.Unlock()
	return !isLent && !x.Has(s)
}

// Drop closes the spare connection.
func (x *spareSession) Drop() { x.Take(nil) }

// Acquire returns a lease that holds the spare connection if that still responds. The
// caller must release it.
func (ss *Sessions) Acquire(ctx context.Context) *Lease {
	w := &Lease{}
	s := ss.postmaster.Current()
	if s == nil {
		return w
	}
	c := ss.Spare.Take(s)
	if c == nil {
		return w
	}
	ctx, cancel := context.WithTimeout(ctx, ss.Patiently(sparePingTimeout))
	defer cancel()
	if err := c.Ping(ctx); err != nil {
		Close(c)
		return w
	}
	w.Conn, w.Of = c, s
	return w
}

// sparePingTimeout is how long the spare session may take to answer.
const sparePingTimeout = 100 * time.Millisecond

// Release keeps w's connection as the spare, or closes it.
func (ss *Sessions) Release(w *Lease) {
	if w.Conn == nil {
		return
	}
	if ss.postmaster.Current() != w.Of || ss.Lifetime.Err() != nil || w.Conn.PgConn().TxStatus() != 'I' {
		w.Drop()
		return
	}
	ss.Spare.put(w.Conn, w.Of)
	w.Conn = nil
}

// EnsureConn returns w's connection to the running server, opening one if needed.
func (ss *Sessions) EnsureConn(ctx context.Context, w *Lease) (*pgx.Conn, error) {
	s := ss.postmaster.Current()
	if s == nil {
		return nil, postmaster.ErrNotRunning
	}
	if w.Conn == nil || w.Of != s {
		w.Drop()
		c, err := ss.Connect(ctx)
		if err != nil {
			return nil, err
		}
		w.Conn, w.Of = c, s
	}
	return w.Conn, nil
}

// WithSpare runs fn on the spare connection, or on a new one if there is none.
func (ss *Sessions) WithSpare(ctx context.Context, fn func(*pgx.Conn) error) error {
	w := ss.Acquire(ctx)
	defer ss.Release(w)
	c, err := ss.EnsureConn(ctx, w)
	if err != nil {
		return err
	}
	return fn(c)
}

// OfferSpare keeps c as the spare if there is none, and prepares the failover queries to warm
// the backend's caches.
func (ss *Sessions) OfferSpare(ctx context.Context, c *pgx.Conn, s *postmaster.Server) {
	if !ss.Spare.IsDue(s) || c.IsClosed() {
		Close(c)
		return
	}
	ss.Spare.Drop()
	for _, sql := range ss.failoverSQL {
		if _, err := c.Prepare(ctx, sql, sql); err != nil {
			break
		}
	}
	ss.Release(&Lease{Conn: c, Of: s})
}
