package cluster

import (
	"testing"
	"time"
)

// TestSeenAtTheFork: what a standby has flushed when it connects to a new primary
// lies on the timeline that it holds, not on the one that it is about to get.
func TestSeenAtTheFork(t *testing.T) {
	h := []Branch{{Timeline: 1}, {Timeline: 2, Fork: 30}, {Timeline: 5, Fork: 70}}
	for lsn, want := range map[LSN]Timeline{0: 1, 1: 1, 30: 1, 31: 2, 70: 2, 71: 5} {
		if got := timelineAt(h, lsn); got != want {
			t.Errorf("LSN %d lies on timeline %d, want %d", lsn, got, want)
		}
	}
	if got := timelineAt(nil, 5); got != 0 {
		t.Errorf("without a history: timeline %d", got)
	}
}

// TestOutrunByALook: a primary that was restarted in place may be looked at before
// its standbys are, and hold less in that look than they. That is not a disk that
// lost something, whenever its epoch began; one that stays behind is.
func TestOutrunByALook(t *testing.T) {
	m := &machine{State: State{
		cfg: Config{Self: "a", Timing: Timing{Suspect: 500 * time.Millisecond, Retry: 500 * time.Millisecond}},
		now: 20 * time.Second, lead: lead{phase: leadUp, epoch: 1, upAt: time.Second},
		cluster: ClusterState{Epoch: 1, Timeline: 1, Primary: Member{"a", 1}, Chain: []Branch{{Epoch: 1, Timeline: 1}}},
		pg:      Postgres{Exists: true, Running: true, Primary: true, Incarnation: 1, History: []Branch{{Timeline: 1}}, End: 100},
		seen:    []Sighting{{Member{"b", 2}, 1, 120}},
	}}
	for range 3 {
		m.bringUp()
		if m.lead.broken != 0 || m.lead.phase != leadUp {
			t.Fatalf("after %s: broken until %s, %s", m.now, m.lead.broken, m.lead.phase)
		}
		m.now += 200 * time.Millisecond
	}
	behind := *m
	behind.bringUp()
	if behind.lead.broken == 0 {
		t.Error("a primary that stays behind what was seen of its timeline goes on")
	}
	loading := *m
	loading.pg.Flushed = 128
	loading.bringUp()
	if loading.lead.broken != 0 || loading.lead.phase == leadUp {
		t.Error("a primary that has flushed all of it during a bulk load does not go on")
	}
	m.pg.End = 120
	m.bringUp()
	if m.lead.phase == leadUp || m.lead.outrunAt != 0 {
		t.Errorf("a newer look does not let it go on: %s", m.lead.phase)
	}
	stopped := *m
	stopped.pg.Running, stopped.pg.End, stopped.lead = false, 100, lead{phase: leadUp, epoch: 1}
	stopped.bringUp()
	if stopped.lead.broken == 0 {
		t.Error("a stopped directory that holds less than was seen is started")
	}
}

// TestRemadeIsNoCandidate: a directory that is being copied anew or rewound may be another
// one by the time that somebody names it for a forced failover; then nobody could lead.
func TestRemadeIsNoCandidate(t *testing.T) {
	m := &machine{State: State{cfg: Config{Self: "a"}, pg: Postgres{Exists: true, Incarnation: 1, End: 9, Replayable: 9}, disk: Disk{Incarnation: 1}, probeOK: true}}
	for _, c := range []struct {
		op   opKind
		want bool
	}{{opNone, true}, {opFollow, true}, {opReclone, false}, {opRewind, false}} {
		m.op.kind = c.op
		if m.qualified() != c.want {
			t.Errorf("during operation %d: qualified %v, want %v", c.op, !c.want, c.want)
		}
	}
	m.op.kind, m.pg.Inconsistent = opNone, true
	if m.qualified() {
		t.Error("it cannot be promoted before it holds what its pages need")
	}
}

// TestRequiredReturnsAtOnce: a way back to synchronous commits that came to nothing is not
// put off where nothing is written until it succeeds.
func TestRequiredReturnsAtOnce(t *testing.T) {
	for _, mode := range []Mode{Preferred, Required} {
		m := &machine{State: State{
			cfg: Config{Self: "a", Timing: Timing{Heartbeat: 100 * time.Millisecond, Suspect: 500 * time.Millisecond}}, now: time.Minute,
			cluster: ClusterState{Epoch: 1, Primary: Member{"a", 1}, Mode: mode, WantK: 1, Nodes: []Node{{ID: "a"}, {ID: "b"}}}, pg: Postgres{End: 9},
		}}
		m.sync.again = 2 * time.Minute
		m.sync.links = []link{{member: Member{"b", 2}, ok: true, flush: 9}}
		m.considerReturn()
		if begun := m.sync.change != changeNone || m.sync.id != 0; begun != (mode == Required) {
			t.Errorf("mode %v: it begins the way back: %v", mode, begun)
		}
	}
}

// TestBacklog: of two that hold the same WAL the one leads that need not replay it first,
// whatever their priorities; a little of it does not count.
func TestBacklog(t *testing.T) {
	a := holder{Report: Report{Member: Member{"a", 1}, End: 1 << 40, Replayed: 1<<40 - 1<<30, Priority: 9}}
	b := holder{Report: Report{Member: Member{"b", 2}, End: 1 << 40, Replayed: 1<<40 - 1<<20}}
	if better(a, b, "") || !better(b, a, "") {
		t.Error("one with a gigabyte to replay leads")
	}
	a.Replayed = a.End - 2<<20
	if !better(a, b, "") || better(b, a, "") {
		t.Error("priority does not count")
	}
}
