package sqlite

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestRecordBase is TestRecordFiles for two stopped primaries. The second one's epoch still has its link to the first.
func TestRecordBase(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	former := s.host().insert("a").exec("CREATE TABLE ballast AS SELECT zeroblob(1100000) x").automatic(idleApplication).healthy()
	primary := s.host().automatic(idleApplication).healthy()
	obstacle := filepath.Join(s.dir, replica.Dir(2), "ltx", "3") // of the base's copy
	s.check(os.MkdirAll(filepath.Dir(obstacle), 0o700))
	s.check(os.WriteFile(obstacle, nil, 0o600))
	former.insert("b").stop()
	primary.logged("cannot copy")
	primary.insert("c").stop()
	s.check(os.Remove(obstacle))

	stored := regexp.MustCompile(`^app\.db(-wal)?$|\.(json|ltx)$|/commits/\d+$`).MatchString
	released.RecordDir(t, "sqlite-base/bucket", s.dir, func(string) bool { return true })
	released.RecordDir(t, "sqlite-base/primary", filepath.Dir(primary.db), stored)
	released.RecordDir(t, "sqlite-base/standby", filepath.Dir(former.db), stored)
}

// The former primary has no commits of its own, so it keeps nothing.
func TestReleasedBase(t *testing.T) {
	t.Parallel()
	released.EachWith(t, "sqlite-base", func(t *testing.T, r released.Release) {
		s := onDirectory(t)
		primary, former := s.restoreHosts(r.Copy(t, "sqlite-base"))
		s.restored().has("a b c ")
		primary.automatic(idleApplication).answers("/primary", 200, "").insert("d")
		former.automatic(idleApplication).receives("d")
		former.has("a b c d ")
		if strings.Contains(former.output(), "kept old file") {
			t.Error("a file without commits of its own was kept")
		}
	})
}
