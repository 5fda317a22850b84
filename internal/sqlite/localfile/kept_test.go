package localfile

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

func TestEachDatabaseKeepsItsOwnLastCopies(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	root, access := t.TempDir(), bucket.Options{URL: "file://" + t.TempDir()}
	r, err := replica.Open(t.Context(), access)
	check(err)
	path, err := layout.Resolve(root + "/")
	check(err)
	o := NewOwner(path, access, r, slog.New(slog.DiscardHandler))
	o.MayOffload = func() bool { return true }
	defer o.Directory.Create()()
	o.Dir, err = statedir.Lock(path)
	check(err)
	defer o.Dir.Close()

	var kept []string
	for i, name := range []string{"busy", "quiet", "busy", "busy", "other", "busy"} {
		kept = append(kept, filepath.Join(root, fmt.Sprintf("%s.db.old-20270101T00000%d.000", name, i)))
		check(os.WriteFile(kept[i], append([]byte("SQLite format 3\x00"), make([]byte, 4080)...), 0o600))
	}
	check(o.LimitKept(t.Context()))
	for i, path := range kept {
		if fileops.MayExist(path) != (i > 0) {
			t.Errorf("%s exists: %t", filepath.Base(path), i == 0)
		}
	}
}
