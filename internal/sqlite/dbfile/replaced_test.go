package dbfile

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// withBackup returns a database whose WAL has a commit that the backup beside it lacks.
func withBackup(t *testing.T) (d *DB, backup string) {
	dir := t.TempDir()
	d, err := Open(t.Context(), filepath.Join(dir, "db"))
	check(t, err)
	t.Cleanup(d.Close)
	backup = filepath.Join(dir, "backup")
	check(t, errors.Join(d.PrepareWrites(), d.exec("CREATE TABLE t (x); INSERT INTO t VALUES ('old'); PRAGMA wal_checkpoint(TRUNCATE)")))
	check(t, d.exec(fmt.Sprintf("VACUUM INTO '%s'; UPDATE t SET x = 'new'", backup)))
	d.CheckOverwritten()
	return d, backup
}

// No look comes between the checkpoint and the copy.
func TestCopyJustAfterACheckpointIsNoticed(t *testing.T) {
	d, backup := withBackup(t)
	check(t, errors.Join(d.exec("PRAGMA wal_checkpoint"), os.WriteFile(d.path, read(t, backup), 0o600)))
	if !d.HasSuccessor() {
		t.Error("the copy passes for the checkpoint")
	}
}

func TestCloseLeavesAnOverwrittenFileAlone(t *testing.T) {
	d, backup := withBackup(t)
	check(t, os.WriteFile(d.path, read(t, backup), 0o600))
	d.CheckOverwritten()
	d.Detach(false)
	check(t, d.ReleaseSuccessor())
	if !bytes.Equal(read(t, d.path), read(t, backup)) {
		t.Error("the old WAL has changed the copy")
	}
}

func TestCheckpointIntoTheSuccessorIsNoticed(t *testing.T) {
	for _, isQuicker := range []bool{false, true} {
		d, backup := withBackup(t)
		check(t, exec.CommandContext(t.Context(), testenv.Program(t, "sqlite3"), backup, "PRAGMA journal_mode=WAL").Run())
		check(t, os.Rename(backup, d.path))
		if !isQuicker {
			d.Detach(false)
		}
		once(t, d.path)("SELECT * FROM t;")
		if err := d.ReleaseSuccessor(); errors.Is(err, ErrMixed) != isQuicker {
			t.Errorf("another program was quicker: %t, and the result is %v", isQuicker, err)
		}
	}
}

func TestOrdinaryWorkIsNoOverwrite(t *testing.T) {
	d, _ := withBackup(t)
	random := rand.New(rand.NewPCG(1, 2))
	statements := []string{
		"INSERT INTO t VALUES (randomblob(30000))", "INSERT INTO t VALUES (1)", "DELETE FROM t WHERE rowid % 2", "DELETE FROM t", "VACUUM",
		"BEGIN; INSERT INTO t VALUES (randomblob(90000)); DELETE FROM t; COMMIT", "PRAGMA wal_checkpoint", "PRAGMA wal_checkpoint(TRUNCATE)",
	}
	check(t, d.exec("PRAGMA synchronous=OFF"))
	for i := range 3000 {
		statement := statements[random.IntN(len(statements))]
		check(t, d.exec(statement))
		if random.IntN(3) == 0 && d.HasSuccessor() {
			t.Fatalf("step %d, %s, counts as an overwrite", i, statement)
		}
		if random.IntN(5) == 0 {
			d.CheckOverwritten()
		}
	}
}

func TestSecondWALIsNoticed(t *testing.T) {
	for _, suffixes := range [][]string{{"-wal", "-shm"}, {"-shm"}} {
		d, _ := withBackup(t)
		_, err := d.WAL()
		check(t, err)
		for _, suffix := range suffixes {
			check(t, os.Remove(d.path+suffix))
		}
		if d.HasBrokenJournals() {
			t.Errorf("without %q, commits are refused before another program has come", suffixes)
		}
		once(t, d.path)("INSERT INTO t VALUES ('other');")
		if !d.HasBrokenJournals() {
			t.Errorf("another program's new %q is not noticed", suffixes)
		}
		check(t, os.Remove(d.path+"-shm"))
		if !d.HasBrokenJournals() {
			t.Errorf("a second deletion hides another program's new %q", suffixes)
		}
	}
}

func TestEmptiedWALIsNoticed(t *testing.T) {
	for name, sizes := range map[string][]int64{"empty": {0}, "cut": {100}, "written again": {0, 1 << 20}} {
		d, _ := withBackup(t)
		for _, size := range sizes {
			check(t, os.Truncate(d.path+"-wal", size))
		}
		if _, err := d.WAL(); !errors.Is(err, ErrReplaced) || !d.HasBrokenJournals() {
			t.Errorf("%s: the WAL's end is read with %v", name, err)
		}
	}
}

func TestRestartsOfTheWALDoNotBreakIt(t *testing.T) {
	d, _ := withBackup(t)
	script := "PRAGMA synchronous=OFF; PRAGMA journal_size_limit=0;" + strings.Repeat(`
		INSERT INTO t VALUES (randomblob(9000)); PRAGMA wal_checkpoint(TRUNCATE); DELETE FROM t; PRAGMA wal_checkpoint;`, 1000)
	writer := exec.CommandContext(t.Context(), testenv.Program(t, "sqlite3"), d.path)
	writer.Stdin = strings.NewReader(script)
	done := make(chan error, 1)
	go func() { done <- writer.Run() }()
	for len(done) == 0 {
		if d.HasBrokenJournals() {
			t.Fatal("a restart counts as an emptied WAL")
		}
	}
	check(t, <-done)
}
