package setupcmd

import (
	"testing"
	"time"
)

func TestLateRepeatOfARollbackIsNoSuccess(t *testing.T) {
	ended := time.Date(2026, 5, 1, 14, 30, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		typed         string
		target, since time.Duration // after the end of the rollback
		want          bool
	}{
		"at once":                     {"--to-time 14:00", -30 * time.Minute, time.Minute, false},
		"at the end of the window":    {"--to-time 14:00", -30 * time.Minute, 15 * time.Minute, false},
		"after the window":            {"--to-time 14:00", -30 * time.Minute, 16 * time.Minute, true},
		"a relative time, afterwards": {"--to-time 5m", time.Minute, 6 * time.Minute, true},
		"without a target":            {"", -30 * time.Minute, 24 * time.Hour, false},
	} {
		b := rollbackCmd{typed: c.typed}
		b.target.Target.Time = ended.Add(c.target)
		if got := b.mayWantAnother(ended, ended.Add(c.since)); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
