package notify

import "time"

// Listener is one host's tracker and a receiver that never fails.
type Listener struct{ tracker *tracker }

func NewListener() Listener { return Listener{newTracker(4 * time.Hour)} }

// Observe returns the message that is sent after an observation, or "".
func (l Listener) Observe(now time.Time, o Observation) string {
	l.tracker.observe(now, o, []Receiver{hook})
	m := message{"shop", "host", l.tracker.due(hook)}
	if len(m.notices) == 0 {
		return ""
	}
	l.tracker.delivered(hook, m.notices, now, "host")
	return m.title() + "\n" + m.plain()
}
