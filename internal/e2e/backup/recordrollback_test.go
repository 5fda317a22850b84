package backup

import (
	"errors"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A cluster with a setting, a secret and a rule rolls back from timeline 1. Of its archive, only
// the records and the settings of the new timeline are kept.
func TestRecordRollback(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Patient)
	c.fillOrders()
	n := c.Primary()
	n.MustRun("config", "set", "work_mem=12MB", "app.api_key=test-only", "--hba", "hostssl app app 192.0.2.0/24 scram-sha-256")
	target := c.deleteOrders()

	c.rollBack(n, target, "--dry-run")
	c.recordStateFile(n, "rollback/restored", "restored.json", "incarnation")
	released.RecordDir(t, "rollback/restored/pg.holdfast-rollback", n.DataDir()+".holdfast-rollback", func(path string) bool { return path == "holdfast.incarnation" })

	c.rollBack(n, target, "--yes")
	c.wantOrders(100)
	dir := filepath.Join(c.Dir, "archive")
	a, err := archive.Open(t.Context(), archive.Options{Options: bucket.Options{URL: "file://" + dir}}, clustertest.Name)
	c.must(err)
	var settings string
	c.Eventually("the settings of the new timeline", func() error {
		objects, err := a.Bucket.List(t.Context(), "holdfast/settings/", "")
		if err != nil || len(objects) == 0 {
			return errors.Join(err, errors.New("no settings"))
		}
		settings = objects[len(objects)-1].Key
		if strings.Contains(settings, "/00000001-") {
			return errors.New("the latest are " + settings)
		}
		return nil
	})
	for _, n := range c.Nodes {
		n.Kill()
	}
	released.RecordDir(t, "rollback/done", n.StateDir(), regexp.MustCompile(`^register/(raft\.db|voter)$`).MatchString)
	isRecord := regexp.MustCompile(`^holdfast/(identity\.json|lost/)|\.history`).MatchString
	released.RecordDir(t, "archives/rolled-back/test", filepath.Join(dir, clustertest.Name), func(path string) bool { return isRecord(path) || path == settings })
}
