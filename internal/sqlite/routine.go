package sqlite

import (
	"context"
	"time"
)

// every calls f once per period until ctx ends, starting after the first period.
func every(ctx context.Context, period time.Duration, f func()) {
	for tick := time.Tick(period); ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case <-tick:
			f()
		}
	}
}

// background runs f until the returned function cancels it and waits for it.
func background(ctx context.Context, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		f(ctx)
	}()
	return func() { cancel(); <-done }
}

// signal wakes a job. Signals that it has not yet seen count as one.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) send() { offer(s, struct{}{}) }

// await returns after a signal or after d, and reports whether ctx is still running.
func (s signal) await(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-s:
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// offer sends value unless the channel is full.
func offer[T any](c chan T, value T) {
	select {
	case c <- value:
	default:
	}
}
