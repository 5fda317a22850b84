package localwal

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// StallPolledScans makes every poll give up on its WAL scan, as on a busy host.
func StallPolledScans(wc *Cache) (resume func()) {
	stalled := make(chan struct{})
	for taken := false; !taken; time.Sleep(time.Millisecond) {
		wc.pollMu.Lock()
		if taken = wc.busy == nil; taken {
			wc.busy = stalled
		}
		wc.pollMu.Unlock()
	}
	return func() {
		wc.pollMu.Lock()
		defer wc.pollMu.Unlock()
		wc.busy = nil
		close(stalled)
	}
}

// VerifiedTo returns the end of the WAL that pg_waldump read last.
func (wc *Cache) VerifiedTo() cluster.LSN {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	return wc.verified.to
}
