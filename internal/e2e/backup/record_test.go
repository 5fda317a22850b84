package backup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The TestRecord… tests take the steps that leave a release's files: see released.Record.

// recordStateFile waits until a file in the node's state directory has this text, and records it under dir.
func (c fixture) recordStateFile(n *clustertest.Node, dir, name, text string) {
	c.t.Helper()
	var content []byte
	c.Eventually(text+" in "+name, func() (err error) {
		if content, err = os.ReadFile(filepath.Join(n.StateDir(), name)); err == nil && !strings.Contains(string(content), text) {
			err = os.ErrNotExist
		}
		return err
	})
	released.Record(c.t, dir+"/"+name, content)
}

// The primary finds that a table is truncated, and then writes over the missing pages.
func TestRecordPageCheck(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, a := newTruncatedTable(t)
	c.recordStateFile(a, "page-check/damaged", "pages.json", `"ended"`)
	c.Primary().Exec(clustertest.AppUser, "INSERT INTO public.t SELECT n, md5(n::text) FROM generate_series(10000, 16000) n")
	a.MustRun("switchover", "--yes")
	c.recordStateFile(a, "page-check/overwritten", "rows-lost", "public.t")
}

// Every data directory comes back from an older image.
func TestRecordDataWentBack(t *testing.T) {
	testenv.SkipUnlessLong(t)
	var image clustertest.Image
	c := newMajority(t, false, func(c imaged) { image = c.Snapshot() })
	primary := c.Primary()
	c.kill(c.Nodes...)
	c.recordStateFile(primary, "went-back", "confirmed-lsn", "\n")
	c.recordStateFile(primary, "went-back", "incarnation", "\n")
	for _, n := range c.Nodes {
		n.Revert(image, n.DataDir())
	}
	c.boot(c.Nodes...)
	c.recordStateFile(primary, "went-back", "data-went-back", "are lost")
}
