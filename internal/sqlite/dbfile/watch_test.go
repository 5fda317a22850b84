package dbfile

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestOverwrittenFileIsNoticed(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	d, err := Open(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	step := func(what string, err, want error) {
		t.Helper()
		d.CheckOverwritten()
		if _, got := d.WAL(); err != nil || !errors.Is(got, want) {
			t.Fatalf("after %s (%v): %v", what, err, got)
		}
	}
	step("the start", errors.Join(d.PrepareWrites(), d.Mark("db", 1)), nil)
	step("a checkpoint", d.exec("PRAGMA wal_checkpoint"), nil)
	old, err := os.ReadFile(path)
	step("a backup", err, nil)
	step("a restart of the WAL", errors.Join(d.Mark("db", 1), d.exec("PRAGMA wal_checkpoint(TRUNCATE)"), d.Mark("db", 1)), nil)
	step("a copy", os.WriteFile(path, old, 0o600), ErrReplaced)
}

// The table of locks spans several reads here, and its lines keep moving.
func TestBusyLockTableAccusesNobody(t *testing.T) {
	sqlite3, path := testenv.Program(t, "sqlite3"), filepath.Join(t.TempDir(), "db")
	d, err := Open(t.Context(), path)
	check(t, err)
	defer d.Close()
	check(t, errors.Join(d.PrepareWrites(), d.Mark("db", 1)))
	var others sync.WaitGroup
	defer others.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for range 30 {
		shell := exec.CommandContext(ctx, sqlite3, "-cmd", "SELECT count(*) FROM _holdfast", path)
		_, err := shell.StdinPipe()
		check(t, err)
		out, err := shell.StdoutPipe()
		check(t, errors.Join(err, shell.Start()))
		_, _ = out.Read(make([]byte, 1))
		others.Go(func() { _ = shell.Wait() })
	}
	other, err := os.Create(path + ".other")
	check(t, err)
	others.Go(func() {
		defer other.Close()
		for ctx.Err() == nil {
			for i := range int64(50) {
				_ = unix.FcntlFlock(other.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: 2 * i, Len: 1})
			}
			_ = unix.FcntlFlock(other.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_UNLCK})
		}
	})
	for began := time.Now(); time.Since(began) < time.Second; {
		if pid := d.ExclusiveLocker(ReadLockTable()); pid != 0 {
			t.Fatalf("process %d is accused", pid)
		}
	}
}

const lockTable = `1: POSIX  ADVISORY  READ 10 fe:00:2 128 128
2: POSIX  ADVISORY  READ 10 fe:00:1 1073741826 1073742335
3: POSIX  ADVISORY  READ 11 fe:00:2 128 128
4: POSIX  ADVISORY  READ 11 fe:00:1 1073741826 1073742335
5: POSIX  ADVISORY  READ 12 08:01:1 1073741826 1073742335
6: FLOCK  ADVISORY  WRITE 13 fe:00:1 0 EOF
`

var extraLocks = map[string]int{
	"": 0,
	"7: POSIX  ADVISORY  READ 14 fe:00:1 1073741826 1073742335\n":  14,
	"7: POSIX  ADVISORY  WRITE 11 fe:00:1 1073741824 1073741824\n": 11,
}

func FuzzExclusiveLocker(f *testing.F) {
	for line := range extraLocks {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		got := exclusiveLocker(lockTable+line, 1, 2, 10)
		if want, known := extraLocks[line]; got < 0 || known && got != want {
			t.Errorf("process %d", got)
		}
	})
}
