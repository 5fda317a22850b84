package lifecycle

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestJoinKeepsTheMajority(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	d := c.AddNode("d")
	c.Primary().MustRun("pause") // keeps the roles as they are
	c.AwaitHealthy()
	primary, standbys := c.Primary(), c.Standbys()
	load := c.StartLoad()
	standbys[1].Kill()

	// pg_basebackup fails on a file that Postgres cannot read.
	unreadable := filepath.Join(primary.DataDir(), "unreadable")
	must(t, os.WriteFile(unreadable, []byte("x"), 0))
	c.StartJoin("d")
	s := c.Await("a failed clone", func(s api.Status) bool { return member(s, "d").Failed != nil })
	if member(s, "d").Voter {
		t.Error("d votes without data")
	}
	d.Kill()
	must(t, os.Remove(unreadable))

	// The voters restart without d, and can remove it.
	standbys[0].StopAgent()
	standbys[0].Start()
	c.Await("a majority", func(s api.Status) bool { return s.Open && member(s, standbys[0].Name).Answers })
	load.AwaitWrites()
	c.Eventually("the removal", func() error {
		if r := primary.Run("cluster", "leave", "d", "--yes"); r.Code != 0 {
			return &failure{r}
		}
		return nil
	})
	load.Verify()
}

type failure struct{ clustertest.Result }

func (f *failure) Error() string { return f.String() }

func TestReplacementVotesOnceTheDeadMemberHasLeft(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	c.AddNode("d")
	primary, standbys := c.Primary(), c.Standbys()
	load := c.StartLoad()
	standbys[1].Kill()
	c.StartJoin("d")
	if s := c.Await("a synchronous d", func(s api.Status) bool { return member(s, "d").InS }); member(s, "d").Voter {
		t.Error("d votes, so every majority needs it")
	}
	t.Log(primary.Run("status"))
	primary.MustRun("cluster", "leave", standbys[1].Name, "--yes")
	c.AwaitMembers(primary.Name, standbys[0].Name, "d")
	c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
	primary.Kill()
	load.Verify()
}
