package status

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// overloadReport holds what the core knows of slow hosts.
type overloadReport struct {
	text atomic.Pointer[string] // describes this host's overload
	slow atomic.Pointer[[]cluster.NodeID]
}

// UpdateOverload runs at every tick of the event loop.
func (r *Reporter) UpdateOverload(s cluster.State) { r.overload.update(s, r.inst, r.proc.Alarms) }

// update runs at every tick of the event loop.
func (r *overloadReport) update(s cluster.State, inst *instance.Instance, board *alarm.Board) {
	text, alarmText := "", ""
	if o, overloaded := s.Overload(); overloaded {
		text = termtext.Clean(describeOverload(o, inst.BusySessions()))
		if o.Deposed || o.Kept || o.Lasting {
			alarmText = text
		}
	}
	r.text.Store(&text)
	r.slow.Store(new(s.SlowPeers()))
	board.Set(alarm.Overloaded, alarmText)
}

func (r *overloadReport) isSlow(peer cluster.NodeID) bool {
	slow := r.slow.Load()
	return slow != nil && slices.Contains(*slow, peer)
}

func (r *overloadReport) String() string {
	if text := r.text.Load(); text != nil {
		return *text
	}
	return ""
}

func describeOverload(o cluster.Overload, sessions string) string {
	text := "the host is overloaded: "
	if o.Deposed {
		text = "it was replaced as the primary while its host was overloaded: "
	}
	switch l := o.Load; {
	case !l.CPUBound():
		text += "Postgres waits for its disk, which is saturated or makes up for a lack of memory"
	case l.Runnable < l.RunQueue*l.CPUs/2:
		text += fmt.Sprintf("%d processes compete for each CPU, and most are not of this Postgres", l.RunQueue)
	case l.CPUs == 1:
		text += fmt.Sprintf("%d Postgres processes compete for 1 CPU", l.Runnable)
	default:
		text += fmt.Sprintf("%d Postgres processes compete for %d CPUs", l.Runnable, l.CPUs)
	}
	if o.Kept {
		text += ". The last failover or restart did not help, so this host stays the primary while it is only slow"
	}
	if sessions != "" {
		text += ". Active sessions: " + sessions
	}
	return text
}
