package rebuild_test

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
)

// TestKeptOnceThereIsRoom: WAL that found no room before a clone is kept by the next attempt.
func TestKeptOnceThereIsRoom(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("needs root: mounts a small disk")
	}
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	a := p.All["a"]
	must := func(t *testing.T, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	p.Exec("a", "SELECT pg_create_physical_replication_slot('x', true)") // a checkpoint would remove them
	for range 3 {                                                        // segments
		p.Exec("a", "SELECT pg_logical_emit_message(true, 'test', 'x')")
		p.Exec("a", "SELECT pg_switch_wal()")
	}
	p.Do("a", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	small := filepath.Join(a.Cfg.StateDir, "aside")
	must(t, os.MkdirAll(small, 0o700))
	must(t, unix.Mount("tmpfs", small, "tmpfs", 0, "size=128m"))
	t.Cleanup(func() { _ = unix.Unmount(small, unix.MNT_DETACH) })
	full := filepath.Join(small, "0-in-the-way")
	must(t, os.WriteFile(full, make([]byte, 127<<20), 0o600))
	notes := func() int {
		found, _ := filepath.Glob(filepath.Join(small, "*", "note.json"))
		return len(found)
	}
	if whole, err := a.Rebuilder.SaveOldWAL(t.Context()); err != nil || whole || notes() != 0 {
		t.Errorf("%d directories on a full disk, all in them: %v (%v)", notes(), whole, err)
	}
	must(t, os.Truncate(full, 100<<20))
	if whole, err := a.Rebuilder.SaveOldWAL(t.Context()); err != nil || whole || notes() != 1 {
		t.Errorf("%d directories with room for a part, all in them: %v (%v)", notes(), whole, err)
	}
	must(t, os.Remove(full))
	for range 2 {
		if whole, err := a.Rebuilder.SaveOldWAL(t.Context()); err != nil || !whole || notes() != 1 {
			t.Errorf("%d directories with room, all in them: %v (%v)", notes(), whole, err)
		}
	}
	if kept, _ := filepath.Glob(filepath.Join(small, "*", "0000000100000000*")); len(kept) < 3 {
		t.Errorf("kept only %v", kept)
	}
}
