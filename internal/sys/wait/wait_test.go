package wait

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		start := time.Now()
		for _, step := range []struct {
			d, elapsed time.Duration
			want       bool
		}{{-1, 0, true}, {time.Second, time.Second, true}, {time.Hour, 3 * time.Second, false}, {0, 3 * time.Second, false}} {
			if got := Sleep(ctx, step.d); got != step.want || time.Since(start) != step.elapsed {
				t.Errorf("Sleep(%v) = %v at %v, want %v at %v", step.d, got, time.Since(start), step.want, step.elapsed)
			}
		}
	})
}

func TestUntil(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late := errors.New("late")
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Minute, late)
		defer cancel()
		start, calls := time.Now(), 0
		if err := Until(ctx, time.Second, func() bool { calls++; return calls == 3 }); err != nil || time.Since(start) != 2*time.Second {
			t.Errorf("got %v after %v", err, time.Since(start))
		}
		if err := Until(ctx, time.Second, func() bool { return false }); !errors.Is(err, late) {
			t.Errorf("got %v, want the context's cause", err)
		}
	})
}

func TestRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		fail := func() error { calls++; return fmt.Errorf("call %d", calls) }
		if err := Retry(t.Context(), 2500*time.Millisecond, time.Second, fail); err == nil || err.Error() != "call 4" {
			t.Errorf("got %v, want the last error", err)
		}
		if err := Retry(t.Context(), 0, time.Second, func() error { return nil }); err != nil {
			t.Error(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := Retry(ctx, time.Hour, time.Minute, fail); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want the context's error", err)
		}
	})
}
