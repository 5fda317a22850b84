package remote

import (
	"errors"
	"sync"
)

// Each calls do for all servers at once, waits for them and returns all their errors in order.
func Each[T any](servers []T, do func(int, T) error) error {
	errs := make([]error, len(servers))
	var wg sync.WaitGroup
	for i, s := range servers {
		wg.Go(func() { errs[i] = do(i, s) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
