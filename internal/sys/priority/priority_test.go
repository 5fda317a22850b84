package priority

import (
	"testing"
	"time"
)

func TestSupervisedLevel(t *testing.T) {
	for name, c := range map[string]struct {
		initial, own Level
		neighbours   Neighbours
		want         Level
	}{
		"root":             {Level{}, Level{-15, -900}, Shared, Level{0, 0}},
		"root with a nice": {Level{5, -900}, Level{-10, -900}, Shared, Level{5, 0}},
		"unprivileged":     {Level{}, Level{}, Shared, Level{10, 100}},
		"already low":      {Level{15, 950}, Level{15, 950}, Shared, Level{19, 1000}},
		"pod":              {Level{0, 500}, Level{0, 500}, Alone, Level{19, 600}},
	} {
		if got := supervised(c.initial, c.own, c.neighbours); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestPause(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		used, elapsed  time.Duration
		runnable, cpus int
		want           time.Duration
	}{
		"a CPU is idle":            {20 * ms, 20 * ms, 1, 2, 0},
		"two backends on two CPUs": {20 * ms, 20 * ms, 2, 2, 10 * ms},
		"a storm":                  {20 * ms, 20 * ms, 49, 1, 980 * ms},
		"below its share":          {ms, 20 * ms, 8, 2, 0},
		"never for long":           {80 * ms, 20 * ms, 1000, 4, maxPause},
	} {
		if got := pause(c.used, c.elapsed, c.runnable, c.cpus); got != c.want {
			t.Errorf("%s: pause of %v, want %v", name, got, c.want)
		}
	}
}
