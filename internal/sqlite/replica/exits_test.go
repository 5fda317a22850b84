package replica

import (
	"testing"
	"time"
)

func TestCrashLoop(t *testing.T) {
	const s, m = time.Second, time.Minute
	for name, c := range map[string]struct {
		runs    []time.Duration // that ended with an exit
		current time.Duration
		looping bool
	}{
		"one exit":                 {[]time.Duration{12 * s}, 0, false},
		"two":                      {[]time.Duration{12 * s, 12 * s}, 30 * s, true},
		"fixed":                    {[]time.Duration{12 * s, 12 * s}, 61 * s, false},
		"again after the fix":      {[]time.Duration{12 * s, 12 * s, 5 * m}, 0, true},
		"every three minutes":      {[]time.Duration{3 * m, 3 * m}, 4 * m, true},
		"one exit in every hour":   {[]time.Duration{60 * m, 60 * m}, 0, false},
		"at once after a long run": {[]time.Duration{60 * m, s}, 0, true},
	} {
		var x Exits
		for _, run := range c.runs {
			x = x.Add("exit status 1", run)
		}
		if x = x.After(c.current); x.Looping() != c.looping {
			t.Errorf("%s: %+v", name, x)
		}
	}
}
