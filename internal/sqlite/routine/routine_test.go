package routine

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestSharedCallBeginsAfterItsCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Shared
		var callers sync.WaitGroup
		calls := 0
		for range 50 {
			time.Sleep(7 * time.Millisecond)
			callers.Go(func() {
				asked := time.Now()
				err := s.Do(t.Context(), func() error {
					began := time.Now()
					calls++
					time.Sleep(100 * time.Millisecond)
					return beganAt{began}
				})
				if got := err.(beganAt); got.Before(asked) { //nolint:errorlint // it is not wrapped
					t.Errorf("a caller of %s got the result of a call that %s", asked, got)
				}
			})
		}
		callers.Wait()
		if calls != 5 {
			t.Errorf("%d calls", calls)
		}
	})
}

type beganAt struct{ time.Time }

func (b beganAt) Error() string { return fmt.Sprint("began at ", b.Time) }
