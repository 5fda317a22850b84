package fileops

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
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

func TestReadLimited(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if _, err := ReadLimited(file, 4); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
	if err := WritePrivate(file, []byte("text")); err != nil {
		t.Fatal(err)
	}
	if got, err := ReadLimited(file, 4); string(got) != "text" || err != nil {
		t.Errorf("a file at the limit: %q, %v", got, err)
	}
	for _, path := range []string{file, "/dev/zero"} {
		if _, err := ReadLimited(path, 3); !errors.Is(err, ErrTooLarge) || !strings.Contains(err.Error(), path+": the file is larger than the limit of 3 B") {
			t.Errorf("%s: %v", path, err)
		}
	}
}
