package instance

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// spareSession is an idle connection for the steps of a failover, where a fork and cold caches
// would add latency. The health probe replenishes it.
type spareSession struct {
	mu   sync.Mutex
	conn *pgx.Conn
	of   *server
}

// lease is a connection that its holder keeps across several steps. One goroutine uses it at a time.
type lease struct {
	conn *pgx.Conn // nil until it is needed
	of   *server   // the server that conn belongs to
}

// drop closes the connection.
func (w *lease) drop() {
	if w.conn != nil {
		closeConn(w.conn)
		w.conn = nil
	}
}

// take removes and returns the connection to s, or nil.
func (x *spareSession) take(s *server) *pgx.Conn {
	x.mu.Lock()
	c, of := x.conn, x.of
	x.conn, x.of = nil, nil
	x.mu.Unlock()
	if c == nil || of == s && !c.IsClosed() {
		return c
	}
	closeConn(c)
	return nil
}

// put keeps c, or closes it if there already is a spare.
func (x *spareSession) put(c *pgx.Conn, s *server) {
	x.mu.Lock()
	keep := x.conn == nil && !c.IsClosed()
	if keep {
		x.conn, x.of = c, s
	}
	x.mu.Unlock()
	if !keep {
		closeConn(c)
	}
}

func (x *spareSession) has(s *server) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.conn != nil && x.of == s && !x.conn.IsClosed()
}

// drop closes the spare connection.
func (x *spareSession) drop() { x.take(nil) }

// acquire returns a lease that holds the spare connection if that still responds. The
// caller must release it.
func (ss *sessions) acquire(ctx context.Context) *lease {
	w := &lease{}
	s := ss.postmaster.current()
	if s == nil {
		return w
	}
	c := ss.spare.take(s)
	if c == nil {
		return w
	}
	ctx, cancel := context.WithTimeout(ctx, ss.patiently(sparePingTimeout))
	defer cancel()
	if err := c.Ping(ctx); err != nil {
		closeConn(c)
		return w
	}
	w.conn, w.of = c, s
	return w
}

// sparePingTimeout is how long the spare session may take to answer.
const sparePingTimeout = 100 * time.Millisecond

// release keeps w's connection as the spare, or closes it.
func (ss *sessions) release(w *lease) {
	if w.conn == nil {
		return
	}
	if ss.postmaster.current() != w.of || ss.ctx.Err() != nil || w.conn.PgConn().TxStatus() != 'I' {
		w.drop()
		return
	}
	ss.spare.put(w.conn, w.of)
	w.conn = nil
}

// ensureConn returns w's connection to the running server, opening one if needed.
func (ss *sessions) ensureConn(ctx context.Context, w *lease) (*pgx.Conn, error) {
	s := ss.postmaster.current()
	if s == nil {
		return nil, errNotRunning
	}
	if w.conn == nil || w.of != s {
		w.drop()
		c, err := ss.connect(ctx)
		if err != nil {
			return nil, err
		}
		w.conn, w.of = c, s
	}
	return w.conn, nil
}

// withSpare runs fn on the spare connection, or on a new one if there is none.
func (ss *sessions) withSpare(ctx context.Context, fn func(*pgx.Conn) error) error {
	w := ss.acquire(ctx)
	defer ss.release(w)
	c, err := ss.ensureConn(ctx, w)
	if err != nil {
		return err
	}
	return fn(c)
}

// offerSpare keeps c as the spare if there is none, and prepares the failover queries to warm
// the backend's caches.
func (ss *sessions) offerSpare(ctx context.Context, c *pgx.Conn, s *server) {
	if ss.spare.has(s) || c.IsClosed() {
		closeConn(c)
		return
	}
	ss.spare.drop()
	for _, sql := range ss.failoverSQL {
		if _, err := c.Prepare(ctx, sql, sql); err != nil {
			break
		}
	}
	ss.release(&lease{conn: c, of: s})
}
