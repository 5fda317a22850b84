package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Table is where a client writes by default.
const Table = "public.ledger"

// Client is one connection at a time that writes.
type Client struct {
	Servers []*pgconn.Config // it moves to the next one after each error
	Write   string           // a statement with %d for the row's id; by default an insert into Table
	Timeout time.Duration    // of a write; 0 for none
	Pause   time.Duration    // after a write

	// WaitsOnStandby keeps a session whose writes are refused as read-only, which is cheaper than logins.
	WaitsOnStandby bool
}

// Load is a set of running clients.
type Load struct {
	cancel  context.CancelFunc
	clients sync.WaitGroup

	mu     sync.Mutex
	acks   Acks
	errors []error
}

// lastID is shared, so that one table can take several loads.
var lastID atomic.Int64

// Start runs the clients until Stop, or until the test ends.
func Start(t testing.TB, clients ...Client) *Load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &Load{cancel: cancel}
	t.Cleanup(l.Stop)
	for _, c := range clients {
		l.clients.Go(func() { l.run(ctx, c) })
	}
	return l
}

// Servers parses connection strings.
func Servers(t testing.TB, dsns ...string) (all []*pgconn.Config) {
	t.Helper()
	for _, dsn := range dsns {
		config, err := pgconn.ParseConfig(dsn)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, config)
	}
	return all
}

// Stop returns once the clients have ended.
func (l *Load) Stop() {
	l.cancel()
	l.clients.Wait()
}

// Acks returns the writes acknowledged so far.
func (l *Load) Acks() Acks {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.acks)
}

// Errors returns why each session so far has ended.
func (l *Load) Errors() []error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.errors)
}

// Wrote returns an error unless n writes that were sent after t are acknowledged.
func (l *Load) Wrote(n int, t time.Time) error {
	if got := len(l.Acks().SentAfter(t)); got < n {
		errs := l.Errors()
		return fmt.Errorf("%d of %d writes are acknowledged; the last sessions ended with %q", got, n, errs[max(0, len(errs)-3):])
	}
	return nil
}

func (l *Load) run(ctx context.Context, c Client) {
	for i := 0; ; i++ {
		err := l.session(ctx, c, c.Servers[i%len(c.Servers)].Copy())
		if ctx.Err() != nil {
			return
		}
		l.mu.Lock()
		l.errors = append(l.errors, err)
		l.mu.Unlock()
		wait.Sleep(ctx, l.retryPause(c))
	}
}

// retryPause grows with an outage, so that failing logins do not take the CPU from its repair.
func (l *Load) retryPause(c Client) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	var outage time.Duration
	if len(l.acks) > 0 {
		outage = time.Since(l.acks[len(l.acks)-1].At)
	}
	return max(min(outage/50, 100*time.Millisecond), c.Pause/2, 20*time.Millisecond)
}

// stopGrace lets the last commit finish, because cancelling it raises the alarm wait-cancelled.
const stopGrace = 5 * time.Second

// session writes until the first error.
func (l *Load) session(ctx context.Context, c Client, server *pgconn.Config) error {
	var warning error // a cancelled synchronous wait returns success with a warning
	server.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" {
			warning = (*pgconn.PgError)(n)
		}
	}
	conn, err := pgconn.ConnectConfig(ctx, server)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	commits, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(stopGrace, cancel) })()
	for pause := time.Duration(0); wait.Sleep(ctx, pause); {
		ack := Ack{ID: lastID.Add(1), Sent: time.Now()}
		warning, pause = nil, c.Pause
		err := c.write(commits, conn, ack.ID)
		switch {
		case c.WaitsOnStandby && isReadOnly(err):
			pause = 20 * time.Millisecond
		case err != nil || warning != nil:
			return cmp.Or(err, warning)
		default:
			l.acknowledge(ack)
		}
	}
	return ctx.Err()
}

func (c Client) write(ctx context.Context, conn *pgconn.PgConn, id int64) error {
	if c.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.Timeout)
		defer cancel()
	}
	return conn.Exec(ctx, fmt.Sprintf(cmp.Or(c.Write, "INSERT INTO "+Table+" VALUES (%d)"), id)).Close()
}

func (l *Load) acknowledge(ack Ack) {
	l.mu.Lock()
	defer l.mu.Unlock()
	ack.At = time.Now()
	l.acks = append(l.acks, ack)
}

func isReadOnly(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.Code == "25006"
}
