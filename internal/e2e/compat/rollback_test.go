package compat

import (
	"encoding/json"
	"errors"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const countOrders = "SELECT count(*) FROM public.orders"

// After a rollback by today's agents, 1.1 still reads the archive.
func TestRollbackAcrossAnUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	old := buildReleased(t, released.V1_1)
	c := clustertest.Start(t, clustertest.Options{Binary: old, InitFlags: []string{"--archive", t.TempDir(), "--profile", "patient"}})
	c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups == 1 })
	last := c.Primary()
	last.Exec("postgres", "CREATE TABLE public.orders AS SELECT generate_series(1, 100) id")
	rollback := []string{"cluster", "rollback", "--yes", "--to-time", time.Now().Format(time.RFC3339Nano)}
	last.Exec("postgres", "DELETE FROM public.orders WHERE id > 10")
	for _, n := range append(c.Standbys(), last) {
		upgradeAgent(t, n)
		c.AwaitHealthy()
	}
	if r := runOnceStarted(c, last, rollback); r.Code != 0 {
		t.Fatal(r)
	}
	wantReleaseToRestore(t, c, old, "100")
	c.Primary().Exec("postgres", "INSERT INTO public.orders VALUES (101)")
	c.Primary().MustRun("backup", "create")
	wantReleaseToRestore(t, c, old, "101")
}

// A standby of 1.1 cannot store what a rollback carries forward.
func TestRollbackBesideAnOlderStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	old := buildReleased(t, released.V1_1)
	c := clustertest.Start(t, clustertest.Options{Binary: old, InitFlags: []string{"--archive", t.TempDir(), "--profile", "patient"}})
	c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups == 1 })
	primary := c.Primary()
	primary.Exec("postgres", "CREATE TABLE public.orders AS SELECT generate_series(1, 100) id")
	rollback := []string{"cluster", "rollback", "--yes", "--to-time", time.Now().Format(time.RFC3339Nano)}
	primary.Exec("postgres", "DELETE FROM public.orders WHERE id > 10")
	upgradeAgent(t, primary)
	if c.AwaitHealthy().Primary != primary.Name {
		primary.MustRun("switchover", primary.Name)
		c.AwaitHealthy()
	}
	if r := runOnceStarted(c, primary, rollback); r.Code != 4 || !strings.Contains(r.Stderr, "too old to carry") {
		t.Fatal(r)
	}
	primary.MustRun(append(rollback, "--old-values")...)
	c.AwaitHealthy()
	if got := c.Primary().Exec("postgres", "SELECT count(*) FROM public.orders"); got != "100" {
		t.Errorf("there are %s orders", got)
	}
}

// runOnceStarted repeats a command while a restarted agent waits for the Raft leader.
func runOnceStarted(c *clustertest.Cluster, n *clustertest.Node, args []string) (r clustertest.Result) {
	c.Eventually(n.Name+" to read the cluster state", func() error {
		r = n.Run(args...)
		if strings.Contains(r.Stderr, "has not read the cluster state") {
			return errors.New(r.String())
		}
		return nil
	})
	return r
}

// wantReleaseToRestore wants a release's commands to follow the cluster's timeline, and to report no lost commits.
func wantReleaseToRestore(t *testing.T, c *clustertest.Cluster, release, orders string) {
	t.Helper()
	timeline, n := c.AwaitHealthy().Timeline, c.Primary()
	current := n.Binary
	n.Binary = release
	defer func() { n.Binary = current }()

	var listing struct {
		Timeline     uint32
		Ranges, Gaps []json.RawMessage
		Lost         []json.RawMessage `json:"lost_commits"`
	}
	out := n.MustRun("backup", "list", "--json")
	must(t, json.Unmarshal([]byte(out), &listing))
	if listing.Timeline != timeline || len(listing.Ranges) != 1 || len(listing.Gaps)+len(listing.Lost) > 0 {
		t.Errorf("on timeline %d, the release lists %s", timeline, out)
	}

	var b struct {
		DSN      string
		Warnings []string
	}
	dir := "--dir=" + filepath.Join(n.Dir(), "branches")
	must(t, json.Unmarshal([]byte(n.MustRun("branch", "create", "check", "--json", dir)), &b))
	defer n.MustRun("branch", "drop", "check", dir)
	got, err := exec.CommandContext(t.Context(), filepath.Join(c.BinDir, "psql"), "-XAtc", countOrders, b.DSN).CombinedOutput()
	if strings.TrimSpace(string(got)) != orders || len(b.Warnings) > 0 {
		t.Errorf("the release's branch has %s orders (%v), want %s; warnings: %q", got, err, orders, b.Warnings)
	}
}
