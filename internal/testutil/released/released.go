// Package released holds files that each release wrote, and checks that today's
// types still cover their JSON. Never regenerate these files: add a directory for a new
// release instead, as Record describes.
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

// The releases that a test needs by name.
const (
	First  Release = "4d807f9"
	Second Release = "daba46d"
	Fifth  Release = "f7e337f"
	// V1 is 1.0.
	V1 Release = "9807386d"
	// V1_1 is 1.1, the oldest release whose programs run beside today's.
	V1_1 Release = "3182f497"
)

// all lists the releases, oldest first.
var all = []Release{First, Second, "17a95f6", "117dbc9a", Fifth, V1, V1_1}

// Before reports whether r is older than other.
func (r Release) Before(other Release) bool { return slices.Index(all, r) < slices.Index(all, other) }

// Each runs f as a subtest for every release, oldest first.
func Each(t *testing.T, f func(*testing.T, Release)) {
	t.Helper()
	for _, r := range all {
		t.Run(string(r), func(t *testing.T) { f(t, r) })
	}
}

// EachWith is Each for the releases that have this file or directory.
func EachWith(t *testing.T, name string, f func(*testing.T, Release)) {
	t.Helper()
	for _, r := range With(t, name) {
		t.Run(string(r), func(t *testing.T) { f(t, r) })
	}
}

// With returns the releases that have this file or directory. It fails the test if there is none.
func With(t testing.TB, name string) []Release {
	t.Helper()
	having := slices.DeleteFunc(slices.Clone(all), func(r Release) bool { return !r.Has(name) })
	if len(having) == 0 && os.Getenv(recordEnv) == "" {
		t.Fatalf("no release has %s", name)
	}
	return having
}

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

// Keeps fails the test for each line of a file, in 1.0 or a later release, that is not in today.
// The lists of 1.0 include those of all earlier releases. retired names the lines that were dropped
// on purpose, as the promises in CONTRIBUTING.md allow.
func Keeps(t testing.TB, name string, today []string, retired ...string) {
	t.Helper()
	Record(t, name, []byte(strings.TrimSpace(strings.Join(slices.Compact(slices.Sorted(slices.Values(today))), "\n"))+"\n"))
	for _, r := range With(t, name) {
		if r.Before(V1) {
			continue
		}
		for line := range strings.SplitSeq(strings.TrimSpace(string(r.Read(t, name))), "\n") {
			if !slices.Contains(today, line) && !slices.Contains(retired, line) {
				t.Errorf("%s: %q was released in %s and is gone. %s", name, line, r, retireAdvice)
			}
		}
	}
}

const retireAdvice = "Retire it only if stored data still opens, unchanged or through a tested migration, and a cluster of 1.1 " +
	"still upgrades node by node. If the manual shows it, users must gain, and the changelog needs the upgrade step."

// Lines returns the lines of one file.
func (r Release) Lines(t testing.TB, name string) [][]byte {
	t.Helper()
	return slices.Collect(bytes.Lines(r.Read(t, name)))
}
