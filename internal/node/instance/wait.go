package instance

import "time"

// stopwatch records the duration of each step of an operation, for the log.
type stopwatch struct {
	last time.Time
	all  []any
}

// newStopwatch returns a running stopwatch.
func newStopwatch() *stopwatch { return &stopwatch{last: time.Now()} }

func (l *stopwatch) lap(what string) {
	now := time.Now()
	l.all = append(l.all, what, now.Sub(l.last).Round(100*time.Microsecond))
	l.last = now
}

func (l *stopwatch) args() []any { return l.all }
