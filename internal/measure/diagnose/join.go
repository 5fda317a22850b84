package diagnose

import (
	"maps"
	"slices"
	"time"
)

// Join returns the evidence of two windows that follow each other, as if it had been one.
func Join(first, second Evidence) Evidence {
	second = second.shifted(second.Started.Sub(first.Started))
	e := second
	e.Started, e.Begin = first.Started, first.Begin
	e.OwnLogins += first.OwnLogins
	e.Samples = slices.Concat(first.Samples, second.Samples)
	e.Ticks = slices.Concat(first.Ticks, second.Ticks[min(1, len(second.Ticks)):])
	e.Activity, e.Blockers = slices.Concat(first.Activity, second.Activity), slices.Concat(first.Blockers, second.Blockers)
	e.LockWaits = map[Lock]int{}
	maps.Copy(e.LockWaits, first.LockWaits)
	for lock, n := range second.LockWaits {
		e.LockWaits[lock] += n
	}
	if first.Host != nil && e.Host != nil {
		e.Host.Begin = first.Host.Begin
	}
	return e
}

// Continues reports whether Join may add next to e: next begins with e's last readings, and both
// have the tables of the same database.
func (e *Evidence) Continues(next Evidence) bool {
	if e.End == nil || next.Begin == nil || e.Server != next.Server {
		return false
	}
	return next.Started.Add(next.Begin.At).Equal(e.Started.Add(e.End.At))
}

// shifted returns a copy whose moments are later by d.
func (e Evidence) shifted(d time.Duration) Evidence {
	device := func(c *DeviceCounters) *DeviceCounters {
		if c == nil {
			return nil
		}
		moved := *c
		moved.At += d
		return &moved
	}
	e.Samples, e.Ticks = slices.Clone(e.Samples), slices.Clone(e.Ticks)
	for i := range e.Samples {
		e.Samples[i].At += d
	}
	for i := range e.Ticks {
		e.Ticks[i].At += d
		e.Ticks[i].Device = device(e.Ticks[i].Device)
	}
	for _, s := range []**Snapshot{&e.Begin, &e.End} {
		if *s != nil {
			*s = &Snapshot{At: (*s).At + d, Views: (*s).Views}
		}
	}
	if e.Host != nil {
		e.Host = new(*e.Host)
		for _, c := range []*HostCounters{&e.Host.Begin, &e.Host.End} {
			c.At, c.Data, c.WAL = c.At+d, device(c.Data), device(c.WAL)
		}
	}
	return e
}
