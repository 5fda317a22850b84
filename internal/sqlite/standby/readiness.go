package standby

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/host"
)

// checks has the times of the routine checks.
type checks struct {
	files, fitness, programs time.Time
	programsErr              error
}

// isDue spaces a routine check of all databases by their number, so that it costs about the same for any. It moves last.
// An update checks its own database, and a promotion all.
func (s *Standby) isDue(last *time.Time) bool {
	const databasesPerSecond = 16
	if time.Since(*last) < time.Duration(s.copy.Databases()/databasesPerSecond)*time.Second {
		return false
	}
	*last = time.Now()
	return true
}

// assess records whether this standby could take over now.
func (s *Standby) assess(ctx context.Context) {
	unwritable := s.Disk.Writable()
	s.update(func() { s.unwritable = unwritable != nil })
	if !s.Automatic {
		return
	}
	isFit := s.unfit == nil && unwritable == nil && s.copy.Usable() && s.restores == 0
	if isFit && !s.isDue(&s.checks.fitness) {
		s.update(func() { s.assessed = time.Now() })
		return
	}
	err := s.copy.CheckFile(ctx, false)
	if err == nil && (!s.copy.Usable() || s.restores > 0) {
		err = errors.New("its file is not restored yet")
	}
	if err == nil {
		err = unwritable
		if err == nil {
			err = s.copy.CheckReaders()
		}
		if err == nil {
			err = s.canLead(ctx)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unfit, s.assessed = err, time.Now()
}

// waitingFor names what must happen before `status` and the primary count on the standby. The caller holds s.mu.
func (s *Standby) waitingFor() string {
	view, link := s.Upstream.View(), s.Receiver.State()
	streams := view.Link != nil && !view.Down && !s.unwritable
	switch {
	case !s.HasReported(): // until then, a primary that stops does not seal its file
		return "its first report to reach the bucket"
	case s.Automatic && view.Alone:
		return "the primary, which was a lone host, to take its lease"
	case streams && !link.Named && link.Spare == "" && link.Err == nil:
		return "the primary to name it as its standby"
	}
	return ""
}

// blocker says why the standby could not take over, or is nil. The caller holds s.mu.
func (s *Standby) blocker() error {
	switch {
	case s.barred != nil:
		return s.barred
	case !s.Automatic:
		return errors.New("it runs `follow`, and takes over only after `promote`")
	case s.failure != nil:
		return s.failure
	case !s.ready:
		return errors.New("it is restoring its file")
	case time.Since(s.current) > s.MaxLag || time.Since(s.assessed) > host.LagMargin:
		return errors.New("it is not caught up")
	}
	return s.unfit
}
