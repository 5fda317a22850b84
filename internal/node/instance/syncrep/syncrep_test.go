package syncrep

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
)

func TestQuorumLSN(t *testing.T) {
	b, c := cluster.Member{Node: "b", Incarnation: 1<<52 | 1}, cluster.Member{Node: "c", Incarnation: 1<<52 | 2}
	ssn := func(k int, names ...cluster.Member) string { return pgname.SSN("x", cluster.SSN{K: k, Names: names}) }
	at := func(m cluster.Member, flush int64) Walsender {
		return Walsender{name: pgname.Member("x", m), memberRole: true, streaming: true, flush: flush}
	}
	otherRole, diverged := at(b, 90), at(b, 90)
	otherRole.memberRole, diverged.diverged = false, true
	both, state := []Walsender{at(b, 80), at(c, 50)}, cluster.ClusterState{S: []cluster.Member{b, c}, K: 1}
	for name, x := range map[string]struct {
		state   cluster.ClusterState
		ssn     string
		senders []Walsender
		want    cluster.LSN
	}{
		"one of two":            {state, ssn(1, b, c), both, 80},
		"k is being raised":     {state, ssn(2, b, c), both, 50},
		"b is being removed":    {state, ssn(1, c), both, 50},
		"no standby":            {state, ssn(1, b, c), nil, 0},
		"overridden SSN":        {state, "", both, 0},
		"asynchronous":          {cluster.ClusterState{}, "", both, 100},
		"commits are blocked":   {cluster.ClusterState{}, ssn(1), both, 0},
		"one name twice":        {state, ssn(2, b, c), []Walsender{at(b, 80), at(b, 70)}, 0},
		"streams that misstate": {state, ssn(1, b, c), []Walsender{otherRole, diverged, at(c, 50)}, 50},
	} {
		if got := quorumLSN("x", x.state, x.ssn, 100, x.senders); got != x.want {
			t.Errorf("%s: got %d, want %d", name, got, x.want)
		}
	}
}

func TestWaitCancelled(t *testing.T) {
	for line, want := range map[string]bool{
		"2026-01-01 10:00:00 UTC [7] WARNING:  canceling wait for synchronous replication due to user request":                                         true,
		"2026-01-01 10:00:00 UTC [7] WARNING:  canceling the wait for synchronous replication and terminating connection due to administrator command": false,
		"2026-01-01 10:00:00 UTC [7] LOG:  canceling wait for synchronous replication":                                                                 false,
	} {
		if got := waitCancelled(line); got != want {
			t.Errorf("%q: %t", line, got)
		}
	}
}

func TestSenderProof(t *testing.T) {
	p := newSenderBarrier()
	if !p.update(nil) {
		t.Error("without senders, all are proved")
	}
	p = newSenderBarrier()
	row := func(pid int32, priority int32, wait string, sent int64) senderRow {
		return senderRow{pid, priority, wait, sent}
	}
	if p.update([]senderRow{row(1, 1, "", 10), row(2, 0, "", 10), row(3, 1, "WalSenderMain", 10)}) {
		t.Error("a busy sender of SSN is taken for proved")
	}
	if p.update([]senderRow{row(1, 1, "", 20), row(4, 1, "", 1)}) {
		t.Error("one move may be of the round that began before the signal")
	}
	if !p.update([]senderRow{row(1, 1, "", 30), row(4, 1, "", 1)}) {
		t.Error("two moves are a whole round, and a new sender read the new settings")
	}
	p = newSenderBarrier()
	p.update([]senderRow{row(1, 1, "", 10)})
	if !p.update(nil) {
		t.Error("a sender that is gone releases nobody")
	}
}
