package sqlite

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
)

const guardDelay = 200 * time.Millisecond // holdfast itself kills first

// lease is the time for which the application may run under --fence-after. Its context
// ends with it. Without --fence-after it is never extended, and lasts until end is called.
type lease struct {
	context.Context
	end   context.CancelFunc
	clock failover.Clock

	mu    sync.Mutex
	until failover.Instant // 0 before the first extension
	app   *process
}

func newLease(clock failover.Clock) *lease {
	l := &lease{clock: clock}
	l.Context, l.end = context.WithCancel(context.Background())
	return l
}

// extend moves the end of a lease that is still running.
func (l *lease) extend(until failover.Instant) {
	l.check()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Err() == nil && until > l.until {
		if l.until = until; l.app != nil {
			l.app.extend(until + guardDelay)
		}
	}
}

// shorten brings the end of the lease forward.
func (l *lease) shorten(until failover.Instant) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Err() == nil && until < l.until {
		if l.until = until; l.app != nil {
			l.app.extend(until + guardDelay)
		}
	}
}

// check ends the lease if its time is over.
func (l *lease) check() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.until > 0 && l.clock() >= l.until {
		l.end()
	}
}

// deadline is when the guard process must kill the application, or 0 for never.
func (l *lease) deadline() failover.Instant {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.until == 0 {
		return 0
	}
	return l.until + guardDelay
}

// guard has the application killed at the end of the lease, whatever the main loop is waiting for.
func (l *lease) guard(app *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.app = app; l.until > 0 {
		app.extend(l.until + guardDelay)
	}
	context.AfterFunc(l, app.kill)
}
