package notify

import "slices"

// eventSightings is how many observations include an event, so that it is linked to the faults around it.
const eventSightings = 3

// event is a fault that happened, and that no observation would find.
type event struct {
	Fault
	keep bool
	left int // sightings
}

// Tell adds an event to the next observations. With keep, the latest of each kind is also saved until
// it has been told or given up, so that the next process tells it if this one cannot.
func (n *Notifier) Tell(f Fault, keep bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.events = slices.DeleteFunc(n.events, func(e event) bool { return e.Kind == f.Kind && e.keep == keep })
	n.events = append(n.events, event{f, keep, eventSightings})
	if keep {
		signal(n.changed)
	}
}

// JustKept returns the keys of the kept events that are so new that nobody may have tried to send them.
func (n *Notifier) JustKept() (keys []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, e := range n.events {
		if e.keep && e.left > 0 {
			keys = append(keys, e.Key)
		}
	}
	return keys
}

// sightEvents returns the events for one observation, and forgets those that the tracker has done with. It needs n.mu.
func (n *Notifier) sightEvents() (all []Fault) {
	var open []event
	for _, e := range n.events {
		if e.left > 0 {
			e.left--
			all = append(all, e.Fault)
		} else if n.tracker.episodes[e.Key] == nil {
			signal(n.changed)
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
	for _, e := range n.events {
		lacks := func(to Receiver) bool { _, due := n.tracker.notice(to, &episode{Fault: e.Fault}); return due }
		if e.keep && slices.ContainsFunc(n.settings.Receivers(), lacks) {
			all = append(all, e.Fault)
		}
	}
	return all
}
