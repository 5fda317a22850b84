package node

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file keeps what people are told of.

func (a *agent) alarm(x cluster.Alarm) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if x.On {
		a.alarms[x.Kind.String()] = x.Text
		delete(a.fading, x.Kind.String())
		a.log.Warn("alarm", "kind", x.Kind.String(), "text", x.Text)
		return
	}
	if x.Kind == cluster.AlarmAmnesiac { // the core forgets it with the election: people should not
		a.fading[x.Kind.String()] = time.Now()
		return
	}
	delete(a.alarms, x.Kind.String())
}

// faded is for how long people are told of what was found in an election that is over.
const faded = time.Hour

// alarmed is what people are told of now; with mu held.
func (a *agent) alarmed() map[string]string {
	out := a.board.Active()
	for k, text := range a.alarms {
		if at, fades := a.fading[k]; fades && time.Since(at) > faded {
			delete(a.alarms, k)
			delete(a.fading, k)
			continue
		}
		out[k] = text
	}
	return out
}
