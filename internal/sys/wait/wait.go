// Package wait has the sleeps and polling loops that end with their context.
package wait

import (
	"context"
	"time"
)

// Sleep waits for d. It returns false if ctx has ended, even if d is zero or negative.
func Sleep(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		t := time.NewTimer(d)
		defer t.Stop()
		select {
		case <-ctx.Done():
		case <-t.C:
		}
	}
	return ctx.Err() == nil
}

// ForSignal is a Sleep that also ends when it receives from wake.
func ForSignal(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	select {
	case <-ctx.Done():
	case <-wake:
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// Until calls done at once and then every interval, until it returns true.
// If ctx ends first, Until returns its cause.
func Until(ctx context.Context, interval time.Duration, done func() bool) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for !done() {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
	return nil
}

// Retry calls try at once and then every interval, until it returns nil. Once limit has passed,
// Retry returns the error of the last call, which it does not interrupt. If ctx ends first,
// Retry returns ctx.Err().
func Retry(ctx context.Context, limit, interval time.Duration, try func() error) error {
	for deadline := time.Now().Add(limit); ; {
		err := try()
		switch {
		case err == nil:
			return nil
		case ctx.Err() == nil && time.Now().After(deadline):
			return err
		case !Sleep(ctx, interval):
			return ctx.Err()
		}
	}
}

// Signal wakes the goroutine that receives from c, which has room for one value. It never blocks.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Received reports whether c is closed, or had a value. It never blocks.
func Received[T any](c <-chan T) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
