package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Scale multiplies a deadline by a place's timeout factor; 0 means 1.
func Scale(d time.Duration, factor float64) time.Duration {
	return time.Duration(float64(d) * cmp.Or(factor, 1))
}

// Within limits ctx to d, with a cause that names d.
func Within(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, d, fmt.Errorf("timed out after %s", d))
}

// Each calls f for all items in parallel.
func Each[T any](items []T, f func(T) error) error {
	errs := make([]error, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { errs[i] = f(item) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// Until polls until ask returns true. Its errors are retried until ctx ends.
func Until(ctx context.Context, what string, ask func() (bool, error)) error {
	var last error
	if err := wait.Until(ctx, 10*time.Millisecond, func() (ok bool) { ok, last = ask(); return ok }); err != nil {
		return fmt.Errorf("wait until %s: %w (last: %v)", what, err, last)
	}
	return nil
}

// UntilSlowly is Until for checks that would take CPU time from the work they wait for.
func UntilSlowly(ctx context.Context, what string, ask func() (bool, error)) error {
	return Until(ctx, what, func() (bool, error) {
		ok, err := ask()
		if !ok {
			wait.Sleep(ctx, 100*time.Millisecond)
		}
		return ok, err
	})
}
