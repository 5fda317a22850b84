// Package released holds files that each release wrote, and checks that today's
// types still cover their JSON. Never regenerate these files: add a directory for a new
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

// Release is the commit of a release, and the name of its directory under testdata.
type Release string

// The releases.
const (
	First  Release = "4d807f9"
	Second Release = "daba46d"
)

// Each runs f as a subtest for every release, oldest first.
func Each(t *testing.T, f func(*testing.T, Release)) {
	t.Helper()
	for _, r := range all {
		t.Run(string(r), func(t *testing.T) { f(t, r) })
	}
}

var all = []Release{First, Second}

func (r Release) path(name string) string { return path.Join("testdata", string(r), name) }

// Has reports whether the release has this file or directory.
func (r Release) Has(name string) bool {
	_, err := fs.Stat(files, r.path(name))
	return err == nil
}

// packed marks a mostly empty file that is stored with gzip.
const packed = ".packed"

//go:embed all:testdata
var files embed.FS

// Read returns one file.
func (r Release) Read(t testing.TB, name string) []byte {
	t.Helper()
	b, err := files.ReadFile(r.path(name))
	if err == nil && strings.HasSuffix(name, packed) {
		var z io.Reader
		if z, err = gzip.NewReader(bytes.NewReader(b)); err == nil {
			b, err = io.ReadAll(z)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Copy returns the path of a writable copy of a file or directory.
func (r Release) Copy(t testing.TB, name string) string {
	t.Helper()
	root, dir := r.path(""), t.TempDir()
	err := fs.WalkDir(files, path.Join(root, name), func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		p = strings.TrimPrefix(p, root)
		if d.IsDir() {
			return os.MkdirAll(filepath.Join(dir, p), 0o700)
		}
		return os.WriteFile(filepath.Join(dir, strings.TrimSuffix(p, packed)), r.Read(t, p), 0o600)
	})
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, name)
}

// Keeps fails the test for each line of a file, in any release that has it, that is not in today.
func Keeps(t testing.TB, name string, today []string) {
	t.Helper()
	having := slices.DeleteFunc(slices.Clone(all), func(r Release) bool { return !r.Has(name) })
	if len(having) == 0 {
		t.Fatalf("no release has %s", name)
	}
	for _, r := range having {
		for line := range strings.SplitSeq(strings.TrimSpace(string(r.Read(t, name))), "\n") {
			if !slices.Contains(today, line) {
				t.Errorf("%s: %q was released in %s and is gone; add, never rename or remove", name, line, r)
			}
		}
	}
}
