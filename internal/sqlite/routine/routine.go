// Package routine has the small helpers with which the SQLite packages run their goroutines and servers.
package routine

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"
)

// Every calls f once per period until ctx ends, starting after the first period.
func Every(ctx context.Context, period time.Duration, f func()) {
	for tick := time.Tick(period); ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case <-tick:
			f()
		}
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

func (s Signal) Send() { Offer(s, struct{}{}) }

// Await returns after a signal or after d, and reports whether ctx is still running.
func (s Signal) Await(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-s:
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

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

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare)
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
