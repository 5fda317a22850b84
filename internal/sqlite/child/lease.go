package child

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
)

const guardDelay = 200 * time.Millisecond // holdfast itself kills first

// Lease is the time for which the application may run under --fence-after. Its context
// ends with it. Without --fence-after it is never extended, and lasts until end is called.
type Lease struct {
	context.Context
	End   context.CancelFunc
	clock failover.Clock

	mu    sync.Mutex
	until failover.Instant // 0 before the first extension
	app   *Process
}

func NewLease(clock failover.Clock) *Lease {
	l := &Lease{clock: clock}
	l.Context, l.End = context.WithCancel(context.Background())
	return l
}

// Extend moves the end of a lease that is still running.
func (l *Lease) Extend(until failover.Instant) {
	l.Check()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Err() == nil && until > l.until {
		if l.until = until; l.app != nil {
			l.app.extend(until + guardDelay)
		}
	}
}

// Shorten brings the end of the lease forward.
func (l *Lease) Shorten(until failover.Instant) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Err() == nil && until < l.until {
		if l.until = until; l.app != nil {
			l.app.extend(until + guardDelay)
		}
	}
}

// Check ends the lease if its time is over.
func (l *Lease) Check() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.until > 0 && l.clock() >= l.until {
		l.End()
	}
}

// KillAt is when the guard process must kill the application, or 0 for never.
func (l *Lease) KillAt() failover.Instant {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.until == 0 {
		return 0
	}
	return l.until + guardDelay
}

// Guard has the application killed at the end of the lease, whatever the main loop is waiting for.
func (l *Lease) Guard(app *Process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.app = app; l.until > 0 {
		app.extend(l.until + guardDelay)
	}
	context.AfterFunc(l, app.Kill)
}
