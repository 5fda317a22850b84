package instance

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Probe is one write probe.
func (i *Instance) Probe(ctx context.Context) bool {
	return i.prober.probe(ctx).OK
}

// GoodRules are taken by CheckHBA and the server, BadRules by neither.
func GoodRules() []string { return goodRules }
func BadRules() []string  { return badRules }

// SetDistribution says where Debian's clusters have their settings.
func SetDistribution(glob string) (undo func()) {
	was := distributionConfs
	distributionConfs = glob
	return func() { distributionConfs = was }
}

// SetLoweredEvery says how often a lowered synchronous_commit is looked for.
func SetLoweredEvery(d time.Duration) (undo func()) {
	was := auditInterval
	auditInterval = d
	return func() { auditInterval = was }
}

// IncludeLine is that of our settings in postgresql.conf.
const IncludeLine = includeLine

// KeepOldWAL is what is done before a clone.
func (i *Instance) KeepOldWAL(ctx context.Context) (whole bool, err error) {
	err = i.rebuilder.saveOldWAL(ctx, "b")
	return i.rebuilder.saved.complete, err
}

// Waits says whether the running server's commits are known to wait where SSN says so.
func (i *Instance) Waits() bool {
	s := i.postmaster.current()
	return s != nil && s.syncVerified.Load()
}

// ScratchRoot returns the parent for test data directories: tmpfs if it is large
// enough, since flushes dominate initdb and base backups, or "" for the default.
func ScratchRoot() string {
	if free, err := freeSpace("/dev/shm"); err == nil && free > 4<<30 {
		return "/dev/shm"
	}
	return ""
}

// AddUnusedSegments adds zero-filled segments, as Postgres preallocates them. There are so many
// that a directory listing almost surely begins with one.
func AddUnusedSegments(t *testing.T, data string) {
	t.Helper()
	control, err := wal.Inspect(data, wal.Options{})
	for n := uint64(0); n < 200 && err == nil; n++ {
		file := filepath.Join(data, "pg_wal", wal.NthSegment(1, 1000+n, control.SegSize).Name())
		err = errors.Join(os.WriteFile(file, nil, 0o644), os.Chmod(file, 0o644), os.Truncate(file, int64(control.SegSize)))
	}
	if err != nil {
		t.Fatal(err)
	}
}
