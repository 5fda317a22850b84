package quorum_test

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/quorum/quorumtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A rolling upgrade restarts both followers and then switches over. The leader's connections to
// them are dead by then, and raft sends a lost entry again only after two to four heartbeat timeouts.
func TestWriteAfterFollowersRestart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	timers := quorum.DefaultTimers().Extend(5 * time.Second)
	c := quorumtest.NewNodes(t, 3, 0, timers)
	leader, rest := settled(t, c)
	var v quorum.Value
	for range 5 { // until the connections are in steady use
		v = put(t, c.Store(leader), "x")
		settled(t, c)
	}
	for _, i := range rest {
		c.Stop(i)
		c.Start(i)
		quorumtest.Until(t, "the follower hears the leader", func() bool { return c.Store(i).Status().Leader != 0 })
	}
	r := c.Store(leader).Propose(within(t, timers.Heartbeat), quorum.Proposal{Epoch: v.Epoch, Version: v.Version, NextEpoch: v.Epoch})
	if r.Outcome != quorum.Applied {
		t.Errorf("the write is %v: %v", r.Outcome, r.Err)
	}
}
