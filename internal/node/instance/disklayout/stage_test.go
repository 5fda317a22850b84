package disklayout

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// tree creates files, and links for names that contain " -> ".
func tree(t *testing.T, names ...string) string {
	root := t.TempDir()
	for _, name := range names {
		name, to, isLink := strings.Cut(name, " -> ")
		name, text, _ := strings.Cut(filepath.Join(root, name), "=")
		err := os.MkdirAll(filepath.Dir(name), 0o700)
		if err == nil && isLink {
			err = os.Symlink(filepath.Join(root, to), name)
		} else if err == nil {
			err = os.WriteFile(name, []byte(text), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func describe(root string) (all []string) {
	_ = fs.WalkDir(os.DirFS(root), ".", func(name string, e fs.DirEntry, _ error) error {
		if to := target(filepath.Join(root, name)); to != "" {
			all = append(all, name+" -> "+strings.TrimPrefix(to, root+"/"))
		} else if text, _ := os.ReadFile(filepath.Join(root, name)); !e.IsDir() {
			all = append(all, name+"="+string(text))
		}
		return nil
	})
	return all
}

const (
	oldSegment = "000000010000000000000001"
	newSegment = "000000020000000000000009"
)

// Each state is one that a crash of Settle can leave.
func TestSettleResumes(t *testing.T) {
	always := []string{"disk/PG_14_1/other=", "disk/lost+found/x=", "pg/pg_tblspc/7 -> disk/holdfast-new", "pg/pg_wal -> wal/holdfast-new"}
	want := "[disk/PG_14_1/other= disk/PG_15_2/t=new disk/lost+found/x= pg/pg_tblspc/7 -> disk pg/pg_wal -> wal wal/" + newSegment + "=new wal/archive_status/x=new]"
	for name, state := range map[string][]string{
		"staged": {"disk/PG_15_2/stale=old", "disk/holdfast-new/PG_15_2/t=new", "wal/" + oldSegment + "=old", "wal/archive_status/y=old",
			"wal/holdfast-new/" + newSegment + "=new", "wal/holdfast-new/archive_status/x=new"},
		"half moved": {"disk/holdfast-moving/PG_15_2/t=new", "wal/" + newSegment + "=new", "wal/holdfast-moving/archive_status/x=new", "pg/holdfast.link -> wal"},
	} {
		root := tree(t, append(state, always...)...)
		if l, err := Read(root + "/pg"); err != nil || l.WAL != root+"/wal" || l.Tablespaces[7] != root+"/disk" {
			t.Errorf("%s: layout %+v, %v", name, l, err)
		}
		for range 2 {
			err := errors.Join(RemoveStages(root+"/pg", root+"/disk"), Settle(root+"/pg", "PG_15_"))
			if got := fmt.Sprint(describe(root)); err != nil || got != want {
				t.Errorf("%s: %v\n%s", name, err, got)
			}
		}
	}
}

func TestSettleKeepsAnEarlierDirectorysFiles(t *testing.T) {
	for _, stage := range []string{"holdfast-new-x", "holdfast-x"} {
		root := tree(t, "disk/PG_15_2/t=old", "disk/"+stage+"/PG_15_2/t=new", "pg/pg_tblspc/7 -> disk/holdfast-new-x")
		err := Settle(root+"/pg", "PG_15_")
		if got := fmt.Sprint(describe(root)); err != nil || got != "[disk/PG_15_2/t=old disk/holdfast-x/PG_15_2/t=new pg/pg_tblspc/7 -> disk/holdfast-x]" {
			t.Errorf("%v\n%s", err, got)
		}
	}
}
