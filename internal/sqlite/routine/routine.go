// Package routine has the small helpers with which the SQLite packages run their goroutines and servers.
package routine

import (
	"context"
	"math"
	"net/http"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Every calls f once per period until ctx ends. Loops whose periods are multiples of each other share their wake-ups.
func Every(ctx context.Context, period time.Duration, f func()) {
	for pulse.Sleep(ctx, period) {
		f()
	}
}

// Background runs f until the returned function cancels it and waits for it.
func Background(ctx context.Context, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		f(ctx)
	}()
	return func() { cancel(); <-done }
}

// Signal wakes a job. Signals that it has not yet seen count as one.
type Signal chan struct{}

func NewSignal() Signal { return make(Signal, 1) }

func (s Signal) Send() { wait.Signal(s) }

func (s Signal) Await(ctx context.Context, d time.Duration) bool { return wait.ForSignal(ctx, d, s) }

// Offer sends value unless the channel is full.
func Offer[T any](c chan T, value T) {
	select {
	case c <- value:
	default:
	}
}

// NewServer has the limits of every server of a host.
func NewServer(routes http.Handler) *http.Server {
	return &http.Server{Handler: routes, ReadHeaderTimeout: 5 * time.Second, IdleTimeout: 2 * time.Minute}
}

// StopServer gives the open requests a second.
func StopServer(ctx context.Context, server *http.Server) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = server.Shutdown(ctx)
	_ = server.Close()
}

// Shared lets concurrent callers share a request. The zero Shared is ready for use.
type Shared struct {
	mu      sync.Mutex
	running bool
	next    *sharedCall
}

type sharedCall struct {
	run  func() error
	done chan struct{}
	err  error
}

// Do returns the result of a call of f, or of another caller's, that begins after Do does. One call runs at a time.
func (s *Shared) Do(ctx context.Context, f func() error) error {
	s.mu.Lock()
	if s.next == nil {
		s.next = &sharedCall{run: f, done: make(chan struct{})}
	}
	call := s.next
	if !s.running {
		s.running = true
		go s.serve()
	}
	s.mu.Unlock()
	select {
	case <-call.done:
		return call.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *Shared) serve() {
	for {
		s.mu.Lock()
		call := s.next
		s.next, s.running = nil, call != nil
		s.mu.Unlock()
		if call == nil {
			return
		}
		call.err = call.run()
		close(call.done)
	}
}

// Start runs f in the background. The returned function waits for its result, and may be called again.
func Start(f func() error) (result func() error) {
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = f()
	}()
	return func() error {
		<-done
		return err
	}
}

// Turns limits how many jobs begin at once. A job that takes longer than turnLength makes room for the next, so that a stuck one stops no other.
type Turns chan struct{}

const turnLength = time.Second

// NewTurns lets n jobs run.
func NewTurns(n int) Turns { return make(Turns, n) }

// Take waits for a turn. It reports false if ctx ends first. Otherwise the caller must call done.
func (t Turns) Take(ctx context.Context) (done func(), ok bool) {
	select {
	case t <- struct{}{}:
	case <-ctx.Done():
		return nil, false
	}
	release := sync.OnceFunc(func() { <-t })
	overdue := time.AfterFunc(turnLength, release)
	return func() {
		overdue.Stop()
		release()
	}, true
}

// Each calls f for every item, in turns of n, and returns when all calls have.
func Each[T any](n int, items []T, f func(T)) {
	turns := NewTurns(n)
	var calls sync.WaitGroup
	for _, item := range items {
		done, _ := turns.Take(context.Background())
		calls.Go(func() {
			defer done()
			f(item)
		})
	}
	calls.Wait()
}

// Lock is a mutex for code that waits while it holds it. A wait for a sync.Mutex would stop the simulator's clock.
type Lock chan struct{}

func NewLock() Lock { return make(Lock, 1) }

func (l Lock) Lock()   { l <- struct{}{} }
func (l Lock) Unlock() { <-l }

// Forever is a pause that only a signal ends.
const Forever = time.Duration(math.MaxInt64)

// Requests lets jobs give up the requests that an outage has swallowed. It is safe for concurrent use.
type Requests struct {
	mu      sync.Mutex
	current context.Context // nil until a request needs it
	abandon func()
}

// Begin returns the context of a request.
func (r *Requests) Begin(ctx context.Context) (request context.Context, end func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current == nil {
		r.current, r.abandon = context.WithCancel(context.Background())
	}
	return Within(ctx, r.current)
}

// Abandon ends every request that has begun.
func (r *Requests) Abandon() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current != nil {
		r.abandon()
		r.current = nil
	}
}

// Within returns a context that ends with either of two.
func Within(ctx, limit context.Context) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(limit, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// Rotation deals a long list out over many calls, so that a routine check costs about the same for any length.
type Rotation[T any] struct{ next int }

// Next returns up to n items, from where the last call has stopped.
func (r *Rotation[T]) Next(all []T, n int) (some []T) {
	for range min(n, len(all)) {
		r.next = (r.next + 1) % len(all)
		some = append(some, all[r.next])
	}
	return some
}
