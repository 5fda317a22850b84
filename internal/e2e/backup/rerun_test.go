package backup

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestRecoveryRunbookRepeated loses all hosts twice, and runs the same `cluster init` each time.
func TestRecoveryRunbookRepeated(t *testing.T) {
	testenv.SkipUnlessLong(t)
	dir := testenv.Memory(t)
	start := func(from, to string) fixture {
		flags := []string{"--profile", "patient", "--archive", filepath.Join(dir, to)}
		if from != "" {
			flags = append(flags, "--from-archive", filepath.Join(dir, from, clustertest.Name))
		}
		c := newCluster(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: flags})
		c.Nodes[0].Start()
		return c
	}
	lose := func(c fixture) {
		c.awaitArchived()
		c.Nodes[0].Kill()
	}

	c := start("", "one")
	c.awaitBackupAfter("")
	c.Primary().Exec("postgres", "CREATE TABLE public.t AS SELECT generate_series(1, 100)")
	c.Primary().MustRun("config", "set", "work_mem=17MB")
	c.Primary().MustRun("backup", "create", "--incremental")
	lose(c)
	increments, _ := filepath.Glob(filepath.Join(dir, "one", clustertest.Name, "holdfast", "increments", "*", "*pages*"))
	if len(increments) == 0 {
		t.Fatal("the archive has no increment")
	}
	for _, path := range increments {
		data, err := os.ReadFile(path)
		c.must(err)
		data[len(data)/2] ^= 1
		c.must(os.WriteFile(path, data, 0o600))
	}

	c = start("one", "two")
	c.awaitBackupAfter("")
	c.wantText(c.log(c.Nodes[0]), "backup is damaged, restoring an earlier one")
	if list := c.Primary().MustRun("config", "list"); !regexp.MustCompile(`work_mem +17MB +config set`).MatchString(list) {
		t.Errorf("the restored setting is not cluster-wide:\n%s", list)
	}
	c.Primary().Exec("postgres", "INSERT INTO public.t SELECT generate_series(101, 500)")
	lose(c)

	for _, from := range []string{"one", ""} {
		c = start(from, "two")
		a := c.Nodes[0]
		c.awaitLog(a, "two/"+clustertest.Name+" holds the backups of an earlier cluster")
		a.Kill()
		if a.Incarnation() != "" {
			t.Errorf("a cluster from %q began beside a later history", from)
		}
	}

	c = start("two", "three")
	c.AwaitHealthy()
	c.wantText(c.Primary().Exec("postgres", "SELECT count(*) FROM public.t"), "500")
}
