package notify

import (
	"context"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// eventSightings is how many observations include an event, so that it is linked to the faults around it.
const eventSightings = 3

// event is a fault that happened, and that no observation would find.
type event struct {
	Fault
	since time.Time
	keep  bool
	left  int // sightings
}

// Tell adds an event to the next observations. With keep, the latest of each kind is also saved until
// it has been told or given up, so that the next process tells it if this one cannot.
func (n *Notifier) Tell(f Fault, keep bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.events = slices.DeleteFunc(n.events, func(e event) bool { return e.Kind == f.Kind && e.keep == keep })
	n.events = append(n.events, event{f, time.Now(), keep, eventSightings})
	if keep {
		wait.Signal(n.changed)
	}
}

// Flush tries once to deliver the kept events after Run has ended, because there may be no next process.
// A restart waits for it, so a receiver that is known to fail gets only a second.
func (n *Notifier) Flush(ctx context.Context) {
	ctx, began, tried := context.WithoutCancel(ctx), time.Now(), map[Receiver]bool{}
	_ = wait.Until(ctx, 10*time.Millisecond, func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		done := true
		for _, to := range n.settings.Receivers() {
			notices := n.untoldTo(to)
			if _, fails := n.failures[to]; len(notices) == 0 || fails && time.Since(began) > time.Second {
				continue
			}
			if !n.sending[to] && !tried[to] {
				tried[to] = true
				n.deliver(ctx, time.Now(), to, notices)
			}
			done = done && !n.sending[to]
		}
		return done
	})
	n.mu.Lock()
	kept := slices.ContainsFunc(n.events, func(e event) bool { return e.keep })
	n.mu.Unlock()
	if kept {
		n.write()
	}
}

// untoldTo returns the kept events that a receiver lacks. It needs n.mu.
func (n *Notifier) untoldTo(to Receiver) (all []Notice) {
	for _, e := range n.events {
		if notice, due := n.tracker.notice(to, &episode{Fault: e.Fault, first: e.since}); due && e.keep {
			all = append(all, notice)
		}
	}
	return all
}

// sightEvents returns the events for one observation, and forgets those that the tracker has done with. It needs n.mu.
func (n *Notifier) sightEvents() (all []Fault) {
	var open []event
	for _, e := range n.events {
		if e.left > 0 {
			e.left--
			all = append(all, e.Fault)
		} else if n.tracker.episodes[e.Key] == nil {
			wait.Signal(n.changed)
			continue
		}
		open = append(open, e)
	}
	n.events = open
	return all
}

// untold returns the kept events that some receiver lacks.
func (n *Notifier) untold() (all []Fault) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, to := range n.settings.Receivers() {
		for _, notice := range n.untoldTo(to) {
			if !slices.Contains(all, notice.Fault) {
				all = append(all, notice.Fault)
			}
		}
	}
	return all
}
