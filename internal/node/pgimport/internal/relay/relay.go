//go:build linux

// Package relay stands between a subscription's apply worker and its publisher.
//
// A subscription that connects directly can confirm a transaction that a failover then loses,
// cannot stop at an exact LSN, retries without backoff, and keeps the publisher's password in its
// catalog. The relay solves all four. It passes the protocol through, except that it logs in
// itself, replaces the flush position in status updates, and can hold back transactions.
package relay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// WorkerError means that the apply worker ended the stream. Its reason is in the server log.
type WorkerError struct{ PID int }

func (e *WorkerError) Error() string { return fmt.Sprintf("the apply worker (PID %d) exited", e.PID) }

// Options configures a Relay.
type Options struct {
	// Dial opens a logical replication connection with the given client encoding.
	Dial func(ctx context.Context, encoding string) (*pgconn.PgConn, error)
	// Backoff returns the delay after a number of consecutive failures.
	Backoff func(failures int) time.Duration
	// Explain may replace a failure by a more helpful error.
	Explain func(error) error
	// Trusts reports whether a process may connect.
	Trusts  func(pid int) bool
	Durable wal.LSN
}

// Relay serves one subscription. It must not outlive a crash of the subscriber, which can undo
// commits that Status has reported.
type Relay struct {
	o Options

	mu        sync.Mutex
	changed   chan struct{} // closed and replaced on every change
	flow      Flow
	streams   int
	forwarded wal.LSN // the highest commit position passed on
	failure   error
	failures  int
	failedAt  wal.LSN // forwarded at the last failure
	retryAt   time.Time
}

// New returns a relay that is not serving yet.
func New(o Options) *Relay {
	return &Relay{o: o, changed: make(chan struct{}), flow: Flow{Applied: o.Durable, Durable: o.Durable}}
}

// Status is a snapshot of a relay.
type Status struct {
	Applied, Durable wal.LSN
	Streaming        bool
	Failure          error // set until the subscriber has passed the transaction that may have caused it
}

// Status returns the current state.
func (r *Relay) Status() Status {
	s, _ := r.watch()
	return s
}

func (r *Relay) watch() (Status, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return Status{r.flow.Applied, r.flow.Durable, r.streams > 0, r.failure}, r.changed
}

func (r *Relay) update(change func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change()
	close(r.changed)
	r.changed = make(chan struct{})
}

// Confirm lets the source discard the transactions before lsn.
func (r *Relay) Confirm(lsn wal.LSN) {
	r.update(func() { r.flow.Durable = max(r.flow.Durable, lsn) })
}

// Limit holds back the transactions that commit at or after lsn. Zero holds back all.
func (r *Relay) Limit(lsn wal.LSN) { r.update(func() { r.flow.Limit(lsn) }) }

// Release removes the limit.
func (r *Relay) Release() { r.update(r.flow.Release) }

// Await waits until the subscriber has committed every transaction before lsn.
func (r *Relay) Await(ctx context.Context, lsn wal.LSN) error {
	for {
		s, changed := r.watch()
		if s.Applied >= lsn {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errors.Join(ctx.Err(), s.Failure)
		}
	}
}

// Serve accepts connections until ctx ends. It closes l, and returns when all connections have ended.
func (r *Relay) Serve(ctx context.Context, l *net.UnixListener) {
	var all sync.WaitGroup
	defer all.Wait()
	context.AfterFunc(ctx, func() { _ = l.Close() })
	for ctx.Err() == nil {
		conn, err := l.AcceptUnix()
		if err != nil {
			time.Sleep(10 * time.Millisecond)
			continue
		}
		all.Go(func() {
			defer conn.Close() //nolint:errcheck // nothing is buffered
			if peer, err := peerOf(conn); err == nil && r.o.Trusts(int(peer.Pid)) {
				if err := r.serve(ctx, conn, int(peer.Pid)); err != nil && ctx.Err() == nil {
					r.fail(r.o.Explain(err))
				}
			}
		})
	}
}

func (r *Relay) fail(err error) {
	r.update(func() {
		r.failures++
		r.failure, r.failedAt, r.retryAt = err, r.forwarded, time.Now().Add(r.o.Backoff(r.failures))
	})
}

// awaitRetry keeps the worker waiting for its login, so that Postgres does not start another.
func (r *Relay) awaitRetry(ctx context.Context) error {
	for {
		r.mu.Lock()
		wait := time.Until(r.retryAt)
		if wait <= 0 && r.failure != nil { // the next worker may connect before this one's failure is recorded
			r.retryAt = time.Now().Add(r.o.Backoff(r.failures))
		}
		r.mu.Unlock()
		if wait <= 0 {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(wait):
		}
	}
}

func (r *Relay) feedback(applied wal.LSN) (flushed wal.LSN) {
	r.update(func() {
		flushed = r.flow.Feedback(applied)
		if applied > r.failedAt {
			r.failure, r.failures, r.retryAt = nil, 0, time.Time{}
		}
	})
	return flushed
}

// admit reports whether a transaction may pass. If not, it returns the limit and a channel that
// signals the next change.
func (r *Relay) admit(commit wal.LSN) (ok bool, limit wal.LSN, changed <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if ok = r.flow.admits(commit); ok {
		r.forwarded = max(r.forwarded, commit)
	}
	return ok, r.flow.limit, r.changed
}

func peerOf(conn *net.UnixConn) (peer *unix.Ucred, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	controlErr := raw.Control(func(fd uintptr) { peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) })
	return peer, errors.Join(controlErr, err)
}
