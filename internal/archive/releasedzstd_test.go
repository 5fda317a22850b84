package archive_test

import (
	"archive/tar"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// Full backups use zstd since 1.1. One of the two archives is encrypted.
func TestReleasedZstdBackups(t *testing.T) {
	released.EachWith(t, releasedChain, func(t *testing.T, r released.Release) {
		if r.Before(released.V1_1) {
			return
		}
		readsFullBackup(t, releasedChainOptions(t, r), "shop", "/data.tar.zst.age")
		readsFullBackup(t, archive.Options{Options: bucket.Options{URL: "file://" + r.Copy(t, "archives/upgraded")}}, "test-pg15", "/data.tar.zst")
	})
}

// readsFullBackup reads the tar of the oldest backup to its end, with one job and with several.
func readsFullBackup(t *testing.T, o archive.Options, cluster, suffix string) {
	t.Helper()
	a, err := archive.Open(t.Context(), o, cluster)
	check(t, err)
	c, err := a.Load(t.Context(), 0)
	check(t, err)
	files := c.Backups[0].Files
	i := slices.IndexFunc(files, func(f archive.File) bool { return strings.HasSuffix(f.Key, suffix) })
	if i < 0 || files[i].SHA256 == "" {
		t.Fatalf("the backup has %+v, want %s with a checksum", files, suffix)
	}
	for _, jobs := range []int{1, 4} {
		var names []string
		check(t, a.ReadParallel(t.Context(), files[i], jobs, func(r io.Reader) (err error) {
			names, err = tarNames(r)
			return err
		}))
		equal(t, files[i].Key+" has the control file", slices.Contains(names, "global/pg_control"), true)
	}
}

func tarNames(r io.Reader) (names []string, err error) {
	for entries := tar.NewReader(r); ; {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return names, nil
		} else if err != nil {
			return nil, err
		}
		names = append(names, header.Name)
	}
}
