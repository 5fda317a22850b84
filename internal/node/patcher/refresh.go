package patcher

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/aptguard"
)

const (
	// firstRefresh keeps an agent that has just been installed or booted from taking apt's lock from a person.
	firstRefresh    = time.Hour
	refreshInterval = 12 * time.Hour
	// refreshPatience is how long refreshes may fail before status warns.
	refreshPatience = 24 * time.Hour
	// refreshRetry follows a failure outside the window.
	refreshRetry = time.Hour
)

// refreshSchedule refreshes apt's lists twice a day, and whenever the window opens, so that all
// members are offered the same version then.
type refreshSchedule struct {
	next         time.Time
	opening      string    // of the window, at the last attempt
	failingSince time.Time // zero after a success
	failure      string
}

func newRefreshSchedule(now time.Time) refreshSchedule {
	return refreshSchedule{next: now.Add(firstRefresh)}
}

func (s *refreshSchedule) due(opening string, now time.Time) bool {
	return !now.Before(s.next) || opening != "" && opening != s.opening
}

func (s *refreshSchedule) record(opening string, now time.Time, err error) {
	s.opening = opening
	if err == nil {
		s.next, s.failingSince, s.failure = now.Add(refreshInterval), time.Time{}, ""
		return
	}
	s.next, s.failure = now.Add(refreshRetry), err.Error()
	if opening != "" {
		s.next = now.Add(pauseAfter(err))
	}
	if s.failingSince.IsZero() {
		s.failingSince = now
	}
}

func (s *refreshSchedule) lastingError(now time.Time) string {
	if now.Sub(s.failingSince) < refreshPatience {
		return ""
	}
	return s.failure
}

func (p *Patcher) refreshIfDue(ctx context.Context) {
	canRefresh := p.o.Root && p.server.Installed != "" && aptguard.HasUnit("/")
	if !p.refresh.due(p.opening, time.Now()) || !canRefresh || aptguard.Deploying() {
		return
	}
	err := aptguard.StartJob(ctx, aptguard.RefreshJob)
	if err != nil && ctx.Err() == nil && err.Error() != p.refresh.failure {
		p.o.Log.Warn("cannot refresh apt's lists", "error", err)
	}
	p.refresh.record(p.opening, time.Now(), err)
	p.publish(ctx)
}
