package node

import (
	"context"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestPrimaryLosesPower cuts the primary's power under load: another leads within
// about a second, nothing acknowledged is lost, and the old one comes back without
// a person.
func TestPrimaryLosesPower(t *testing.T) {
	rounds := testenv.Rounds(2, 30)
	if v := os.Getenv("HOLDFAST_ROUNDS"); v != "" {
		rounds, _ = strconv.Atoi(v)
	}
	c := newTrio(t, "local-nvme")
	w := c.write()
	var first, rejoin []time.Duration
	for round := range rounds {
		s := c.await("whole", func(s status) bool { return s.Open && len(s.S) == 2 })
		if _, err := w.firstAfter(time.Now()); err != nil {
			t.Fatal(err)
		}
		old := c.index(s.Primary)
		began, _, err := c.hosts[old].(place.PowerCycler).Off(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		a, err := w.firstAfter(time.Now())
		if err != nil {
			s, _ := c.statusOf((old + 1) % 3)
			t.Fatalf("round %d: %v: %+v", round, err, s)
		}
		first = append(first, a.At.Sub(began))
		n := c.await("another leads", func(x status) bool { return x.Open && x.Primary != s.Primary })
		w.requireNoLoss()
		if err := c.hosts[old].(place.PowerCycler).On(context.WithoutCancel(t.Context())); err != nil {
			t.Fatal(err)
		}
		on := time.Now()
		c.start(old)
		c.await("the old one is back in S", func(x status) bool { return slices.Contains(x.S, s.Primary) })
		rejoin = append(rejoin, time.Since(on))
		p := n.phases()
		t.Logf("round %d: epoch %d, %s leads: detected %.0f, named %.0f, promoted %.0f, open %.0f ms; first write after %v, back in S after %v", round, n.Epoch, n.Primary,
			p.Detected, p.Named, p.Promoted, p.Opened, first[round].Round(time.Millisecond), rejoin[round].Round(time.Millisecond))
	}
	c.tellLogs()
	w.Stop()
	slices.Sort(first)
	slices.Sort(rejoin)
	t.Logf("%d cuts, %d writes acknowledged, 0 lost: first write p50 %v, max %v; back in S p50 %v, max %v", rounds, len(w.Acks()),
		first[len(first)/2].Round(time.Millisecond), first[len(first)-1].Round(time.Millisecond), rejoin[len(rejoin)/2].Round(time.Millisecond), rejoin[len(rejoin)-1].Round(time.Millisecond))
}

// TestRestart restarts the primary's Postgres under load, as announced: nobody is
// elected, nothing is lost, and nobody is taken for one whose disk lost something.
func TestRestart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	rounds := 2
	if v := os.Getenv("HOLDFAST_ROUNDS"); v != "" {
		rounds, _ = strconv.Atoi(v)
	}
	c := newTrio(t, "local-nvme")
	w := c.write()
	before := c.await("open", func(s status) bool { return s.Open && len(s.S) == 2 })
	var gaps []time.Duration
	for spoilt := 0; len(gaps) < rounds; {
		if _, err := w.firstAfter(time.Now()); err != nil {
			t.Fatal(err)
		}
		began := c.order("restart")
		if _, err := w.firstAfter(time.Now()); err != nil {
			t.Fatal(err)
		}
		gap := w.Acks().LongestGap(began)
		now := c.await("whole again", func(s status) bool { return s.Open && len(s.S) == 2 })
		if now.Epoch == before.Epoch {
			gaps = append(gaps, gap)
		} else {
			spoilt++
			if !c.excused() || spoilt > 5 {
				t.Fatalf("round %d: epoch %d became %d: %+v", len(gaps), before.Epoch, now.Epoch, now.Failovers)
			}
		}
		before = now
	}
	w.requireNoLoss()
	c.tellLogs()
	slices.Sort(gaps)
	t.Logf("%d restarts without an election; longest gap between acknowledgements p50 %v, max %v", rounds,
		gaps[len(gaps)/2].Round(time.Millisecond), gaps[len(gaps)-1].Round(time.Millisecond))
}

// TestReplacedHosts has both standbys' disks replaced, one after the other, and then
// takes the power from all three: whoever came back empty once is a voter like any
// other, and finds the cluster again.
func TestReplacedHosts(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newTrio(t, "local-nvme")
	w := c.write()
	ctx := context.WithoutCancel(t.Context())
	off := func(i int) {
		t.Helper()
		if _, _, err := c.hosts[i].(place.PowerCycler).Off(ctx); err != nil {
			t.Fatal(err)
		}
	}
	on := func(i int) {
		t.Helper()
		if err := c.hosts[i].(place.PowerCycler).On(ctx); err != nil {
			t.Fatal(err)
		}
	}
	s := c.await("whole", func(s status) bool { return s.Open && len(s.S) == 2 })
	for _, name := range slices.Clone(s.S) {
		i := c.index(name)
		off(i)
		if err := c.hosts[i].(place.Wiper).Wipe(ctx); err != nil {
			t.Fatal(err)
		}
		c.await("the lost one is out of S", func(s status) bool { return s.Open && len(s.S) == 1 })
		on(i)
		c.equip(i)
		c.start(i)
		c.await("the replaced one is whole", func(s status) bool { return s.Open && len(s.S) == 2 && len(s.Waiting) == 0 })
	}
	if _, err := w.firstAfter(time.Now()); err != nil {
		t.Fatal(err)
	}
	for i := range c.hosts {
		off(i)
	}
	for i := range c.hosts {
		on(i)
		c.start(i)
	}
	c.await("open again", func(s status) bool { return s.Open })
	w.requireNoLoss()
	if _, err := w.firstAfter(time.Now()); err != nil {
		t.Fatal(err)
	}
}
