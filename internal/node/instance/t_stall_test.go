package instance

import (
	"time"
)

// StallPolledScans makes every poll give up on its WAL scan, as on a busy host.
func StallPolledScans(wc *walCache) (resume func()) {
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
