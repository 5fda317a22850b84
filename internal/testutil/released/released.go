// Package released holds files that release 4d807f9 wrote, and checks that today's
// types still cover its JSON. Never regenerate these files: add a directory for a new
// release instead.
package released

import (
	"bytes"
	"compress/gzip"
	"embed"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Commit is the release that wrote the files.
const Commit = "4d807f9"

// packed marks a mostly empty file that is stored with gzip.
const packed = ".packed"

//go:embed testdata
var files embed.FS

// Read returns one file.
func Read(t testing.TB, name string) []byte {
	t.Helper()
	b, err := files.ReadFile(path.Join("testdata", Commit, name))
	if err == nil && strings.HasSuffix(name, packed) {
		var r io.Reader
		if r, err = gzip.NewReader(bytes.NewReader(b)); err == nil {
			b, err = io.ReadAll(r)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Copy returns the path of a writable copy of a file or directory.
func Copy(t testing.TB, name string) string {
	t.Helper()
	root, dir := path.Join("testdata", Commit), t.TempDir()
	err := fs.WalkDir(files, path.Join(root, name), func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		p = strings.TrimPrefix(p, root)
		if d.IsDir() {
			return os.MkdirAll(filepath.Join(dir, p), 0o700)
		}
		return os.WriteFile(filepath.Join(dir, strings.TrimSuffix(p, packed)), Read(t, p), 0o600)
	})
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, name)
}

// Keeps fails the test for each line of a file that is not in today.
func Keeps(t testing.TB, name string, today []string) {
	t.Helper()
	for line := range strings.SplitSeq(strings.TrimSpace(string(Read(t, name))), "\n") {
		if !slices.Contains(today, line) {
			t.Errorf("%s: %q was released and is gone; add, never rename or remove", name, line)
		}
	}
}
