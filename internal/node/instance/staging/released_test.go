package staging

import (
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// A rollback's dry run left a copy. Of its directory, only the incarnation is kept here.
func TestReleasedRestoredCopy(t *testing.T) {
	released.EachWith(t, "rollback/restored", func(t *testing.T, r released.Release) {
		sa, dir := newArea(t), r.Copy(t, "rollback/restored")
		sa.StateDir, sa.DataDir = dir, filepath.Join(dir, "pg")
		sa.loadRestored()
		if c := sa.Restored(); c == nil || c.Backup == "" || c.End.Timeline != 1 || c.End.End < c.Stop {
			t.Errorf("the copy is %+v", c)
		}
	})
}
