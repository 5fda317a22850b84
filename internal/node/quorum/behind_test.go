package quorum_test

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/quorum/quorumtest"
	"github.com/holdfast-db/holdfast/internal/testutil/standstill"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestLeaderLostWhileOneCatchesUp: the follower whose turn is the second cannot
// win, and the first has been refused by then: it has to ask again, or an
// election timeout passes.
func TestLeaderLostWhileOneCatchesUp(t *testing.T) {
	t.Parallel()
	c := quorumtest.NewNodes(t, 3, 0, quorum.DefaultTimers())
	data := bytes.Repeat([]byte("much"), 2<<10)
	var took []time.Duration
	stood := standstill.Watch(t)
	for round := 0; len(took) < testenv.Rounds(3, 5); round++ {
		if round == 15 {
			t.Fatalf("in %d rounds only %d times a follower was behind and heard the leader", round, len(took))
		}
		old, rest := settled(t, c)
		ahead, behind := rest[0], rest[1] // in the order of their turns
		c.Stop(behind)
		v := put(t, c.Store(old), "x")
		for range 400 {
			r := c.Store(old).Propose(within(t, patience), quorum.Proposal{Epoch: v.Epoch, Version: v.Version, NextEpoch: v.Epoch, Data: data})
			if r.Outcome == quorum.Applied {
				v = r.Value
			}
		}
		last := c.Store(old).Status().Last
		c.Start(behind)
		quorumtest.Until(t, "the follower hears the leader", func() bool { return c.Store(behind).Status().Leader != 0 })
		c.Cut(old)
		began := time.Now()
		missed := c.Store(old).Status().Leads && c.Store(behind).Status().Last < last
		leader := quorumtest.Leader(t, c, rest...)
		if missed {
			if leader != ahead {
				t.Errorf("node %d leads, with a log that ends at %d instead of %d", leader, c.Store(leader).Status().Last, last)
			}
			took = append(took, time.Since(began)-stood(began))
		}
		c.Heal(old)
	}
	slices.Sort(took)
	t.Logf("leader lost to leader found: %v", took)
	if m := took[len(took)/2]; m > 850*time.Millisecond {
		t.Errorf("median %s: an election timeout was waited for", m)
	}
}
