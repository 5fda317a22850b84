package fileops

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestCopySkipsAMissingFile(t *testing.T) {
	dir := t.TempDir()
	from, to := filepath.Join(dir, "from"), filepath.Join(dir, "to")
	if err := Copy(from, to); err != nil || Exists(to) {
		t.Fatalf("a missing file: %v, copied %t", err, Exists(to))
	}
	if err := errors.Join(WritePrivate(from, []byte("text")), Copy(from, to)); err != nil {
		t.Fatal(err)
	}
	if got, _ := os.ReadFile(to); string(got) != "text" || Exists(to+".part") {
		t.Errorf("the copy has %q, and its temporary file exists: %t", got, Exists(to+".part"))
	}
}

func TestResolveLinksToMissingFiles(t *testing.T) {
	dir := ResolveSymlinks(t.TempDir())
	if err := errors.Join(os.Mkdir(dir+"/real", 0o700), os.Symlink("real", dir+"/link"), os.Symlink("link/data", dir+"/dangling")); err != nil {
		t.Fatal(err)
	}
	want := dir + "/real/data"
	if got := ResolveSymlinks(dir + "/link/data"); got != want {
		t.Errorf("a missing file below a link is %s, want %s", got, want)
	}
	if got := ResolveDanglingSymlinks(dir + "/dangling"); got != want {
		t.Errorf("a link to that file is %s, want %s", got, want)
	}
}
