package released

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
)

const recordEnv = "HOLDFAST_RECORD"

// Record stores a file of a new release under $HOLDFAST_RECORD. Without that variable it does
// nothing. It never replaces a file. To add a release, check out its commit, run
//
//	HOLDFAST_LONG=1 HOLDFAST_RECORD=/tmp/COMMIT go test -p 1 -run 'Released|TestRecord|TestStatusAndMetrics' ./...
//
// then move the directory into testdata and append the commit to the list of releases. Set
// HOLDFAST_BIN to the program from `make build`, so that the files have the release's version.
// The files name the host and the directories of the PostgreSQL programs.
func Record(t testing.TB, name string, data []byte) {
	t.Helper()
	dir := os.Getenv(recordEnv)
	if dir == "" {
		return
	}
	file := filepath.Join(dir, name)
	if _, err := os.Stat(file); err == nil {
		t.Fatalf("%s is already recorded: start with an empty directory", file)
	}
	var err error
	if strings.HasSuffix(name, packed) {
		var b bytes.Buffer
		z := gzip.NewWriter(&b)
		_, err = z.Write(data)
		err = errors.Join(err, z.Close())
		data = b.Bytes()
	}
	if err := errors.Join(err, os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, data, 0o644)); err != nil {
		t.Fatal(err)
	}
}

// RecordDir records the regular files under dir whose relative paths satisfy keep. It packs the
// files that are mostly empty.
func RecordDir(t testing.TB, name, dir string, keep func(path string) bool) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(dir), ".", func(p string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || !keep(p) {
			return err
		}
		data, err := os.ReadFile(filepath.Join(dir, p))
		if isMostlyEmpty(p, len(data)) {
			p += packed
		}
		Record(t, path.Join(name, p), data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// isMostlyEmpty reports whether a file is preallocated, or is a database with ballast.
func isMostlyEmpty(file string, size int) bool {
	base := path.Base(file)
	isLogSegment := path.Base(path.Dir(file)) == "commits" && path.Ext(base) == ""
	return base == "raft.db" || base == "promise" || isLogSegment || base == "app.db" && size > 1<<20
}
