package store

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/quorum/quorumtest"
)

// storeOf returns a Store that polls voter i only at its start.
func storeOf(t *testing.T, c *quorumtest.Nodes, i int) *Store {
	p := &process.Process{Ctx: t.Context(), Events: make(chan cluster.Event, 1024), Timing: cluster.Timing{Retry: time.Hour}}
	s := New(p, nil, nil, time.Minute)
	s.UseVoter(c.Node(i), c.Voter(i).ID)
	t.Cleanup(s.Close)
	return s
}

func awaitEvent[E cluster.Event](t *testing.T, s *Store, what string) (found E) {
	t.Helper()
	quorumtest.Until(t, what, func() (ok bool) {
		for !ok && len(s.proc.Events) > 0 {
			found, ok = (<-s.proc.Events).(E)
		}
		return ok
	})
	return found
}

// Without the leader's list, a member whose disk was replaced seems to vote, and a failover seems ready.
func TestNewLeaderReportsTheVoters(t *testing.T) {
	c := quorumtest.NewNodes(t, 3, 0, quorum.DefaultTimers())
	old := quorumtest.Leader(t, c, 0, 1, 2)
	next := (old + 1) % 3
	s := storeOf(t, c, next)
	awaitEvent[cluster.Applied](t, s, "the first poll")
	quorumtest.Until(t, "the transfer", func() bool {
		for i := range 3 {
			_ = c.Store(i).Transfer(t.Context(), c.Voter(next).ID) // only the leader can
		}
		return c.Store(next).Status().Leads
	})
	if got := awaitEvent[cluster.Voters](t, s, "the list of voters"); len(got.IDs) != 3 {
		t.Errorf("the voters are %v", got.IDs)
	}
}

func TestVoterIsReplacedWhileItOpens(t *testing.T) {
	c := quorumtest.NewNodes(t, 3, 0, quorum.DefaultTimers())
	s := storeOf(t, c, 0)
	opened := make(chan cluster.StartVoter)
	s.OpenVoter = func(id uint64, fresh bool, _ []quorum.Voter) (*quorum.Node, error) {
		opened <- cluster.StartVoter{Voter: id, Fresh: fresh}
		return c.Node(int(id % 100)), nil
	}
	old, next := cluster.StartVoter{Voter: 101}, cluster.StartVoter{Voter: 102, Fresh: true}
	expect := func(want cluster.StartVoter) {
		t.Helper()
		select {
		case got := <-opened:
			if got != want {
				t.Errorf("opened %+v, want %+v", got, want)
			}
		case <-time.After(time.Minute):
			t.Fatalf("%+v was not opened", want)
		}
	}
	s.StartVoter(old)
	s.StartVoter(next)
	expect(old)
	expect(next)
	s.proc.Timing.Stall = time.Second
	s.StartVoter(cluster.StartVoter{Voter: next.Voter, Patient: true})
	expect(cluster.StartVoter{Voter: next.Voter}) // other timeouts must not empty the log again
}

func TestLogForAFormerVoterGivesNoVote(t *testing.T) {
	c := quorumtest.NewNodes(t, 3, 1, quorum.DefaultTimers())
	c.Replace(2, 3)
	s := storeOf(t, c, 3)
	quorumtest.Until(t, "the log arrives", func() bool { return c.Store(3).Status().Last > 0 })
	if s.Votes() {
		t.Error("it votes before Raft has added it")
	}
	quorumtest.Until(t, "its vote", func() bool {
		for i := range 2 {
			if c.Store(i).RemoveVoter(t.Context(), c.Voter(2).ID) == nil {
				_ = c.Store(i).AddVoter(t.Context(), c.Voter(3)) // repeated if the leader changes
			}
		}
		return s.Votes()
	})
}
