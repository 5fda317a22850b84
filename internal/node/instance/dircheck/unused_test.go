package dircheck

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestRenamedDataDirectoryKeepsItsTablespaces(t *testing.T) {
	data := filepath.Join(t.TempDir(), "data")
	prefix := data + ".holdfast-tablespace-"
	for oid, dir := range map[string]string{"1": data, "2": data + ".old", "3": data + ".holdfast-restore"} {
		links := filepath.Join(dir, "pg_tblspc")
		if err := errors.Join(os.MkdirAll(links, 0o700), os.Mkdir(prefix+oid, 0o700), os.Symlink(prefix+oid, filepath.Join(links, oid))); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := UnusedTablespaces(data, prefix); err != nil || !slices.Equal(got, []string{prefix + "3"}) {
		t.Errorf("unused: %v, %v", got, err)
	}
}
