package driver

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Application marks a Dialer whose clients behave as an ordinary application does. Each writer
// connects to the first target by itself. Nothing is probed, and nothing times out.
type Application interface {
	Dialer
	IsApplication()
}

// reconnectAfter is an application's pause after a failed connection.
const reconnectAfter = 100 * time.Millisecond

// connect is acquire for an Application. It returns nil after a failure.
func (f *finder) connect(ctx context.Context) *session {
	c, err := f.dialer.Dial(ctx, f.targets[0])
	f.mu.Lock()
	f.errs[0] = err
	var s *session
	if err == nil {
		s = &session{client: c, now: f.now}
		f.live[s] = struct{}{}
	}
	f.mu.Unlock()
	if err != nil {
		wait.Sleep(ctx, reconnectAfter)
	}
	return s
}

// abandon ends the calls that are still in flight a while after stop. It returns early when done ends.
func (f *finder) abandon(stop, done context.Context, after time.Duration) {
	select {
	case <-stop.Done():
	case <-done.Done():
	}
	wait.Sleep(done, after)
	f.mu.Lock()
	defer f.mu.Unlock()
	for s := range f.live {
		s.close()
	}
}
