package patcher

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/aptguard"
)

func TestRefreshSchedule(t *testing.T) {
	start := time.Now()
	s := newRefreshSchedule(start)
	down, locked := &aptguard.LaterError{Reason: "the mirror is down", Unavailable: true}, &aptguard.LaterError{Reason: "locked"}
	for _, c := range []struct {
		after   time.Duration
		opening string
		due     bool
		outcome error
		warns   bool
	}{
		{after: time.Minute},
		{after: time.Hour, due: true},
		{after: 2 * time.Hour},
		{after: 3 * time.Hour, opening: "first", due: true, outcome: locked},
		{after: 3*time.Hour + time.Minute, opening: "first", due: true},
		{after: 4 * time.Hour, opening: "first"},
		{after: 16 * time.Hour, due: true, outcome: down},
		{after: 16*time.Hour + 30*time.Minute},
		{after: 39 * time.Hour, due: true, outcome: down},
		{after: 40 * time.Hour, due: true, outcome: down, warns: true},
		{after: 41 * time.Hour, due: true},
	} {
		now := start.Add(c.after)
		due := s.due(c.opening, now)
		if due {
			s.record(c.opening, now, c.outcome)
		}
		if warning := s.lastingError(now); due != c.due || (warning != "") != c.warns {
			t.Errorf("%+v: got %t and %q", c, due, warning)
		}
	}
}
