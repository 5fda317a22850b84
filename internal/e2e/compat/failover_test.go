package compat

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A forced failover refuses while an agent that it needs cannot replay the archive.
func TestForcedFailoverAcrossAnUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	old, current := buildReleased(t, released.V1), testbin.Build(t)
	c := clustertest.Start(t, clustertest.Options{Binary: old, InitFlags: []string{"--archive", t.TempDir()}})
	c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups == 1 })
	primary, fenced, candidate := c.Primary(), c.Standbys()[0], c.Standbys()[1]
	candidate.Kill()
	primary.MustRun("fence", fenced.Name, "--yes")
	c.Await("asynchronous commits", func(s api.Status) bool { return s.Open && len(s.S) == 0 })
	end, err := wal.ParseLSN(primary.Exec("postgres", "CREATE TABLE public.orders AS SELECT generate_series(1, 50) id", "SELECT pg_current_wal_flush_lsn()"))
	if err != nil {
		t.Fatal(err)
	}
	c.Await("WAL in the archive", func(s api.Status) bool { return s.Archive.StoredLSN >= end })
	primary.Kill()
	candidate.Start()

	failover := []string{"failover", "--allow-data-loss"}
	awaitAnswer := func(want string) {
		c.Eventually(want, func() error {
			s, err := fenced.Status()
			if err != nil || !slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Leads }) {
				return errors.Join(errors.New("no Raft leader"), err)
			}
			if r := fenced.Run(failover...); r.Code != 4 || !strings.Contains(r.String(), want) {
				return errors.New(r.String())
			}
			return nil
		})
	}
	upgrade := func(n *clustertest.Node) {
		n.StopAgent()
		n.Binary = current
		n.Start()
	}
	fenced.Binary = current // only the command is new
	awaitAnswer("--allow-unreplayed-archive")
	upgrade(fenced)
	awaitAnswer("upgrade holdfast")
	upgrade(candidate)
	awaitAnswer("first replays the archive")
	fenced.MustRun(append(failover, "--yes")...)
	if got := candidate.Exec("postgres", countOrders); got != "50" {
		t.Errorf("%s rows were kept, want 50", got)
	}
}
