package cluster

import (
	"testing"
	"time"
)

// A primary can admit clients before the next probe reports. The last probe, which Postgres
// refused during a slow start, is then no reason for a failover.
func TestFinishedStartOutdatesTheProbe(t *testing.T) {
	a, b := Member{"a", 1}, Member{"b", 2}
	chain := []Branch{{Epoch: 1, Timeline: 1}, {Epoch: 2, Timeline: 2, Fork: 50}}
	for _, kind := range []opKind{opStart, opPromote} {
		m := &machine{State: State{
			cfg: Config{Self: "a", Timing: Timing{Suspect: time.Minute, Grace: time.Second}}, now: 20 * time.Second,
			cluster: ClusterState{Epoch: 2, Timeline: 2, Primary: a, S: []Member{b}, Chain: chain},
			pg:      Postgres{Exists: true, Running: true, Primary: true, Incarnation: 1, History: chain},
			peers:   []peer{{id: "b", heard: true, heardAt: 20 * time.Second, hb: Heartbeat{Member: b, Healthy: true, Qualified: true}}},
			lead:    lead{phase: leadUp, epoch: 2}, op: operation{id: 7, kind: kind}, startBy: time.Minute,
			probeOK: true, refuses: RefusesStarting, refusesAt: 15 * time.Second,
		}}
		m.done(Done{ID: 7, OK: true})
		m.allowClients()
		if m.suspicious() {
			t.Errorf("after operation %d, a primary that has started is replaced", kind)
		}
		m.refuses, m.refusesAt, m.now = RefusesStarting, m.now, m.now+2*time.Second
		if !m.suspicious() {
			t.Errorf("after operation %d, a primary that refuses logins again is kept", kind)
		}
	}
}
