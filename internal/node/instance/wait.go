package instance

import (
	"context"
	"time"
)

// waitUntil calls fn every step until it is true or ctx ends.
func waitUntil(ctx context.Context, step time.Duration, fn func() bool) error {
	t := time.NewTicker(step)
	defer t.Stop()
	for !fn() {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-t.C:
		}
	}
	return nil
}

// sleep waits for d, or until ctx ends.
func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-t.C:
		return nil
	}
}

func nap(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// stopwatch records the duration of each step of an operation, for the log.
type stopwatch struct {
	last time.Time
	all  []any
}

func (l *stopwatch) lap(what string) {
	now := time.Now()
	l.all = append(l.all, what, now.Sub(l.last).Round(100*time.Microsecond))
	l.last = now
}

func (l *stopwatch) args() []any { return l.all }
