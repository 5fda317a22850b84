package worker

import "time"

// Stopwatch records the duration of each step of an operation, for the log.
type Stopwatch struct {
	last time.Time
	all  []any
}

// NewStopwatch returns a running stopwatch.
func NewStopwatch() *Stopwatch { return &Stopwatch{last: time.Now()} }

// Lap ends a step.
func (l *Stopwatch) Lap(what string) {
	now := time.Now()
	l.all = append(l.all, what, now.Sub(l.last).Round(100*time.Microsecond))
	l.last = now
}

// Args returns the steps and their durations as arguments for a log message.
func (l *Stopwatch) Args() []any { return l.all }
