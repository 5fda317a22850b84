package layout

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestWrittenNeighbours(t *testing.T) {
	long := strings.Repeat("é", 100)
	for _, c := range []struct{ old, written, want string }{
		{"server.rb lib/a.rb", "app.db app.db-wal app.db-holdfast/x app.db.modified .git/index token", ""},
		{"uploads/a/b/c lib/a.rb", "uploads/a/b/d report.pdf", "report.pdf uploads/"},
		{"queue.db", "queue.db-wal queue.db-shm travel-journal", "queue.db travel-journal"},
		{"", "other.db other.db-wal other.db-holdfast/x", ""},
		{"", "g f e d c b a", "a b c d e"},
		{"", long, long[:96] + "..."},
	} {
		root, since := t.TempDir(), time.Now().Add(-time.Minute)
		write := func(names string) {
			for name := range strings.FieldsSeq(names) {
				path := filepath.Join(root, name)
				if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600)); err != nil {
					t.Fatal(err)
				}
			}
		}
		write(c.old + " future")
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, _ error) error { return os.Chtimes(path, since, since) })
		if err := errors.Join(err, os.Chtimes(root+"/future", since, since.Add(time.Hour))); err != nil {
			t.Fatal(err)
		}
		write(c.written)
		got := WrittenNeighbours(root+"/app.db", since, func(name string) bool { return name == "token" })
		if strings.Join(got, " ") != c.want {
			t.Errorf("after writes to %s: %q, want %s", c.written, got, c.want)
		}
	}
}
