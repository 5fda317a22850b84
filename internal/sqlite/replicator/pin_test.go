package replicator

import (
	"testing"
	"testing/synctest"
	"time"
)

// hold keeps the lock while Litestream closes, which can take until a request times out.
func TestWaitForThePinLetsTheClockRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, began := newPin(nil, nil), time.Now()
		p.mu.Lock()
		time.AfterFunc(time.Second, p.mu.Unlock)
		p.release(nil)
		if waited := time.Since(began); waited != time.Second {
			t.Errorf("release waited for %s", waited)
		}
	})
}
