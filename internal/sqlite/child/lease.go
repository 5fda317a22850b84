package child

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

const guardDelay = 200 * time.Millisecond // holdfast itself acts first

// Lease is the time for which the application may run under --fence-after. When that is over, the application
// is paused, or the lease ends with its context. Without --fence-after it is never extended, and lasts until End is called.
type Lease struct {
	context.Context
	End     context.CancelFunc
	Changed routine.Signal // the application was paused or resumed
	clock   failover.Clock

	mu       sync.Mutex
	until    failover.Instant // 0 before the first extension
	maxPause time.Duration
	pause    Pause
	resumes  int
	app      *Process
	expiry   *time.Timer // runs Check when the next end is due
}

// Pause is the last time for which the lease had expired. The zero Pause means none.
type Pause struct {
	Began, Ended failover.Instant // Ended is 0 while it lasts
}

// Lasts reports whether the application is still paused.
func (p Pause) Lasts() bool { return p.Began > 0 && p.Ended == 0 }

// NewLease returns a lease whose application may stay paused for maxPause.
func NewLease(clock failover.Clock, maxPause time.Duration) *Lease {
	l := &Lease{clock: clock, maxPause: maxPause, Changed: routine.NewSignal()}
	l.Context, l.End = context.WithCancel(context.Background())
	l.expiry = time.AfterFunc(routine.Forever, l.Check)
	context.AfterFunc(l, func() { l.expiry.Stop() })
	return l
}

// Renew moves the end of the lease, and resumes a paused application. The caller has proof that no other host has taken over.
func (l *Lease) Renew(until failover.Instant) {
	l.change(func(now failover.Instant) {
		l.until = max(l.until, until)
		if l.pause.Lasts() && now < l.until {
			l.pause.Ended = now
			l.resumes++
			l.Changed.Send()
		}
	})
}

// Shorten brings the end of the lease forward, at most to now. A pause is counted from there.
func (l *Lease) Shorten(until failover.Instant) {
	l.change(func(now failover.Instant) {
		if until > 0 {
			until = max(until, now)
		}
		l.until = min(l.until, until)
	})
}

// ForbidPause ends the lease as soon as it has expired, because the application will not be needed again.
func (l *Lease) ForbidPause() {
	l.change(func(failover.Instant) { l.maxPause = 0 })
}

// Check pauses the application or ends the lease if its time is over.
func (l *Lease) Check() { l.change(func(failover.Instant) {}) }

// change applies edit to a lease that has not ended, and tells the guard.
func (l *Lease) change(edit func(now failover.Instant)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.enforce()
	if l.Err() != nil {
		return
	}
	before := l.terms()
	edit(l.clock())
	if l.app != nil && l.terms() != before {
		l.app.guarded.Permit(l.terms())
	}
	l.enforce()
	if due := l.until; due > 0 {
		if l.pause.Lasts() {
			due += l.maxPause
		}
		l.expiry.Reset(max(due-l.clock(), time.Millisecond))
	}
}

// enforce pauses under l.mu, so that its signals never follow the order to resume.
func (l *Lease) enforce() {
	switch now := l.clock(); {
	case l.until == 0 || now < l.until || l.Err() != nil:
	case l.app == nil || now >= l.until+l.maxPause:
		l.End()
	case !l.pause.Lasts():
		l.app.guarded.Pause()
		l.pause = Pause{Began: l.until}
		l.Changed.Send()
	}
}

// LastPause returns the latest pause.
func (l *Lease) LastPause() Pause {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pause
}

// Until returns the end of the lease, and whether it can still be renewed.
func (l *Lease) Until() (until failover.Instant, lasts bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.until, l.Err() == nil
}

// Terms returns the orders for the guard process.
func (l *Lease) Terms() guard.Terms {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.terms()
}

func (l *Lease) terms() guard.Terms {
	if l.until == 0 {
		return guard.Terms{}
	}
	return guard.Terms{Until: l.until + guardDelay, MaxPause: l.maxPause, Resumes: l.resumes}
}

// Guard has the application stopped on time, whatever the main loop is waiting for.
func (l *Lease) Guard(app *Process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.app = app
	if l.until > 0 {
		app.guarded.Permit(l.terms())
	}
	if l.pause.Lasts() {
		app.guarded.Pause()
	}
	context.AfterFunc(l, app.Kill)
}
