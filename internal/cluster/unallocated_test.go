package cluster

import "testing"

func TestLostWALAfterManualPromotion(t *testing.T) {
	b, chain := Member{"b", 2}, []Branch{{Epoch: 1, Timeline: 1}}
	m := &machine{}
	m.sees(Sighting{b, 2, 150}) // before the cluster state is known
	m.learn(ClusterState{Version: 5, Epoch: 1, Named: 1, Timeline: 1, LastTimeline: 1, Chain: chain})
	m.sees(Sighting{b, 1, 100})
	m.sees(Sighting{b, 2, 150})
	lost := func(end LSN) bool {
		return m.place([]Report{{Member: b, History: chain, End: end, Seen: []Sighting{{b, 2, 150}}}}, chain)[0].lost
	}
	if lost(100) {
		t.Error("rewinding an unallocated timeline counts as lost WAL")
	}
	if !lost(99) {
		t.Error("WAL lost on the cluster's timeline goes unnoticed")
	}
	m.hears(2)
	if !lost(100) {
		t.Error("timeline 2 is ignored, although an election that this node missed may have allocated it")
	}
}
