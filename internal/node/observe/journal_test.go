package observe

import (
	"os"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// TestJournalCounts: what is counted goes on where what is kept does not.
func TestJournalCounts(t *testing.T) {
	var j journal
	for n := range 2 * maxFailovers {
		view := func(e int) cluster.View {
			return cluster.View{Known: true, ClusterState: cluster.ClusterState{Epoch: cluster.Epoch(e)}}
		}
		j.recordView(view(n), view(n+1), time.Now())
	}
	if j.count != 2*maxFailovers || len(j.failovers) != maxFailovers {
		t.Errorf("%d seen, %d kept", j.count, len(j.failovers))
	}
}

// TestJournalLate: a node that learns of a failover when it is over says nothing of its times.
func TestJournalLate(t *testing.T) {
	view := func(epoch, named cluster.Epoch, primary cluster.NodeID) cluster.View {
		return cluster.View{Known: true, ClusterState: cluster.ClusterState{Epoch: epoch, Named: named, Primary: cluster.Member{Node: primary}}}
	}
	at := func(s int) time.Time { return time.Unix(int64(s), 0) }
	var saw, late journal
	saw.recordView(view(1, 1, "a"), view(2, 1, "a"), at(10))
	saw.recordView(view(2, 1, "a"), view(2, 2, "b"), at(11))
	late.recordView(view(1, 1, "a"), view(2, 2, "b"), at(70))
	if f := late.failovers[0]; f.To != "b" || !f.Began.IsZero() || !f.Named.IsZero() {
		t.Errorf("late: %+v", f)
	}
	for _, answers := range [][]*api.Local{{{Node: "a", Failovers: late.failovers}, {Node: "b", Failovers: saw.failovers}}, {{Node: "a", Failovers: late.failovers}}} {
		for _, p := range api.MergeFailovers(answers) {
			if !p.At.Equal(at(10)) || p.Named == nil || *p.Named != 1000 {
				t.Errorf("%+v", p)
			}
		}
	}
}

// TestJournalOfFormer: the former primary heard another one long ago, and nothing of itself.
func TestJournalOfFormer(t *testing.T) {
	view := func(epoch cluster.Epoch) cluster.View {
		return cluster.View{Known: true, ClusterState: cluster.ClusterState{Epoch: epoch, Named: 1, Primary: cluster.Member{Node: "a"}}}
	}
	at := time.Unix(100, 0)
	a, b := journal{self: "a", lastHeartbeat: at.Add(-time.Minute)}, journal{self: "b", lastHeartbeat: at.Add(-time.Second)}
	for _, j := range []*journal{&a, &b} {
		j.recordView(view(1), view(2), at)
	}
	if !a.failovers[0].Silent.IsZero() || !b.failovers[0].Silent.Equal(b.lastHeartbeat) {
		t.Errorf("a says %v, b %v", a.failovers[0].Silent, b.failovers[0].Silent)
	}
}

// TestJournalKept: the next life of the agent still knows, and leaves as it was what it did not see.
func TestJournalKept(t *testing.T) {
	dir := t.TempDir()
	view := func(epoch cluster.Epoch, open bool) cluster.View {
		return cluster.View{Known: true, Open: open, ClusterState: cluster.ClusterState{Epoch: epoch, Named: epoch, Primary: cluster.Member{Node: "a"}}}
	}
	var first, next journal
	if err := first.load(dir); err != nil {
		t.Fatal(err)
	}
	first.recordView(view(1, true), view(2, false), time.Unix(100, 0))
	if err := journalFile(dir).Save(first.unsaved()); err != nil {
		t.Fatal(err)
	}
	if again := first.unsaved(); again != nil {
		t.Errorf("%+v would be written again", again)
	}
	if err := next.load(dir); err != nil || len(next.failovers) != 1 || next.unsaved() != nil {
		t.Fatalf("read: %+v, %v", next, err)
	}
	next.recordView(view(2, false), view(2, true), time.Unix(900, 0))
	next.recordEffect(cluster.WriteRow{}, time.Unix(900, 0))
	if f := next.failovers[0]; f.Epoch != 2 || !f.Opened.IsZero() || !f.Promoted.IsZero() {
		t.Errorf("an earlier life's record became %+v", f)
	}
	next.recordView(view(2, true), view(3, false), time.Unix(1000, 0))
	if len(next.failovers) != 2 || next.count != 1 {
		t.Errorf("%d kept, %d seen", len(next.failovers), next.count)
	}
	if err := os.WriteFile(journalFile(dir).Path, []byte("[{"), 0o600); err != nil {
		t.Fatal(err)
	}
	var torn journal
	if err := torn.load(dir); err == nil || len(torn.failovers) != 0 {
		t.Errorf("a torn file reads %+v, %v", torn.failovers, err)
	}
}

// The state is node a's, after a switchover from a to b and a pause.
func TestReleasedJournal(t *testing.T) {
	released.Each(t, func(t *testing.T, release released.Release) {
		var j journal
		if err := j.load(release.Copy(t, "state")); err != nil || len(j.failovers) != 1 || j.failovers[0].From != "a" || j.failovers[0].To != "b" {
			t.Errorf("failover history %+v, %v", j.failovers, err)
		}
	})
}

func TestCrashAfterASwitchoverIsNotPlanned(t *testing.T) {
	view := func(epoch, named cluster.Epoch, primary cluster.NodeID) cluster.View {
		return cluster.View{Known: true, ClusterState: cluster.ClusterState{Epoch: epoch, Named: named, Primary: cluster.Member{Node: primary}}}
	}
	views, now := []cluster.View{view(1, 1, "a"), view(2, 1, "a"), view(2, 2, "b"), view(3, 2, "b")}, time.Now()
	j := journal{handoverAt: now}
	for i, after := range views[1:] {
		j.recordView(views[i], after, now)
	}
	if !j.failovers[0].Planned || j.failovers[1].Planned {
		t.Errorf("%+v", j.failovers)
	}
}
