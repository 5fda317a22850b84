package backup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestSuspectBackupOpensOnlyWithConsent(t *testing.T) {
	testenv.SkipUnlessLong(t)
	old := newOrders(t, clustertest.Options{Nodes: []string{"a"}})
	old.fillOrders()
	n := old.Primary()
	n.Exec("postgres", "CREATE SUBSCRIPTION feed CONNECTION 'host="+old.Dir+"' PUBLICATION p WITH (connect = false)", "ALTER SUBSCRIPTION feed ENABLE")
	target := old.deleteOrders()
	status := old.AwaitHealthy().Archive
	a, err := archive.OpenURL(t.Context(), archive.Options{Options: bucket.Options{URL: status.URL}})
	old.must(err)
	old.must(a.MarkSuspect(t.Context(), status.LastBackupID, "its member had a damaged page"))

	rollback := []string{"cluster", "rollback", target, "--yes", "--backup", status.LastBackupID}
	old.wantText(n.Run(rollback...).String(), "exit code 4", "may hold damaged pages", "--accept-loss suspect-backup")
	if got := n.Exec("postgres", countOrders); got != "10" {
		t.Fatalf("there are %s orders without consent", got)
	}
	n.MustRun(append(rollback, "--accept-loss", "suspect-backup")...)
	old.awaitArchived()
	n.Kill()
	catalog, err := a.Load(t.Context(), 0)
	old.must(err)
	for _, b := range catalog.Backups {
		old.must(a.MarkSuspect(t.Context(), b.ID, "its member had a damaged page"))
	}

	c := newCluster(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--from-archive", status.URL, "--archive", t.TempDir()}})
	n = c.Nodes[0]
	c.wantText(n.Run("node").String(), "restoring the data directory", "set from_archive.accept_loss to [suspect-backup]")
	if exists(filepath.Join(n.DataDir(), "PG_VERSION")) || !exists(filepath.Join(n.DataDir()+".holdfast-restore", "PG_VERSION")) {
		t.Fatal("the restored directory must be kept, and not be used")
	}
	text, err := os.ReadFile(n.ConfigFile())
	c.must(err)
	c.must(os.WriteFile(n.ConfigFile(), []byte(strings.Replace(string(text), "\nfrom_archive:\n", "\nfrom_archive:\n  accept_loss: [suspect-backup]\n", 1)), 0o600))
	n.Start()
	c.AwaitHealthy()
	if got := n.Exec("postgres", "SELECT concat(("+countOrders+"), subenabled) FROM pg_subscription"); got != "100t" {
		t.Errorf("the orders and the subscription are %s", got)
	}
	if strings.Contains(c.log(n), "restoring the data directory") {
		t.Error("the kept directory was restored again")
	}
}
