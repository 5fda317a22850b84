package dbfile

import (
	"bytes"
	"os"
	"testing"
)

// withWAL returns an open database whose WAL has these statements.
func withWAL(t testing.TB, statements string) *DB {
	d, err := Open(t.Context(), create(t, variedSchema))
	check(t, err)
	t.Cleanup(d.Close)
	check(t, d.PrepareWrites())
	check(t, d.exec(statements))
	return d
}

func read(t testing.TB, path string) []byte {
	data, err := os.ReadFile(path)
	check(t, err)
	return data
}

// emptied reports whether EmptyWAL has truncated the WAL.
func emptied(t *testing.T, path string) bool {
	_, _, err := EmptyWAL(path)
	check(t, err)
	return len(read(t, path+"-wal")) == 0
}

func TestNewWALContinuesOnlyAnUnchangedFile(t *testing.T) {
	use := func(statement string, staysOpen bool) func(*testing.T, string) {
		return func(t *testing.T, path string) {
			db, err := connect(path, "")
			check(t, err)
			t.Cleanup(func() { _ = db.Close() })
			_, err = db.ExecContext(t.Context(), statement)
			check(t, err)
			if !staysOpen {
				check(t, db.Close())
			}
		}
	}
	for name, c := range map[string]struct {
		meanwhile func(*testing.T, string)
		continues bool
	}{
		"chmod":        {func(t *testing.T, path string) { check(t, os.Chmod(path, 0o660)) }, true},
		"read":         {use("SELECT * FROM t", false), true},
		"written":      {use("INSERT INTO empty VALUES (1)", false), false},
		"still open":   {use("INSERT INTO empty VALUES (1)", true), true},
		"checkpointed": {use("INSERT INTO empty VALUES (1); PRAGMA wal_checkpoint(TRUNCATE)", true), false},
		"copied over":  {func(t *testing.T, path string) { check(t, os.WriteFile(path, read(t, path), 0o600)) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			d := withWAL(t, "DELETE FROM w")
			want, err := d.WAL()
			check(t, err)
			d.Close()
			stamp, end, err := EmptyWAL(d.path)
			check(t, err)
			if end != want || len(read(t, d.path+"-wal")) > 0 {
				t.Fatalf("the WAL was emptied at %v, and ended at %v", end, want)
			}
			c.meanwhile(t, d.path)
			d, err = Open(t.Context(), d.path)
			check(t, err)
			defer d.Close()
			check(t, d.Retain("db", 1))
			if _, err := d.FirstIncrement(stamp, nil, 2); (err == nil) != c.continues {
				t.Errorf("the first increment: %v", err)
			}
		})
	}
}

func TestOnlyACheckpointedWALIsEmptied(t *testing.T) {
	for _, statements := range []string{
		"INSERT INTO empty VALUES (zeroblob(100000))",
		"DELETE FROM t; VACUUM",
		"DELETE FROM t; PRAGMA wal_checkpoint(RESTART); INSERT INTO empty VALUES (1)",
		"PRAGMA wal_checkpoint(RESTART); INSERT INTO empty VALUES (1); PRAGMA cache_size=1; BEGIN; UPDATE t SET b = zeroblob(9000); ROLLBACK",
	} {
		d := withWAL(t, statements)
		before := read(t, d.path)
		d.Close()
		if !FullyCheckpointed(d.path) {
			t.Errorf("%s: the file lacks a commit after its checkpoint", statements)
		}
		check(t, os.WriteFile(d.path, before, 0o600))
		if emptied(t, d.path) {
			t.Errorf("%s: the only copy of a commit was deleted", statements)
		}
	}
}

func FuzzCommittedPages(f *testing.F) {
	f.Add(read(f, withWAL(f, "INSERT INTO empty VALUES (1)").path+"-wal"))
	f.Fuzz(func(t *testing.T, wal []byte) {
		for number, offset := range readCommittedPages(bytes.NewReader(wal), WALPosition{}).offsets {
			if int64(be32(wal[offset-frameHeaderSize:])) != number {
				t.Errorf("page %d is not at %d", number, offset)
			}
		}
	})
}

// A writer that is killed in its commit leaves frames that the WAL index does not count.
func TestCommitOfAKilledWriter(t *testing.T) {
	for _, overwritten := range []bool{false, true} {
		d := withWAL(t, "DELETE FROM w")
		_, err := d.WAL()
		check(t, err)
		header, err := readIndexHeader(d.index)
		check(t, err)
		index, err := os.OpenFile(d.path+"-shm", os.O_RDWR, 0)
		check(t, err)
		check(t, d.exec("INSERT INTO empty VALUES (zeroblob(100000))"))
		check(t, header.write(index))
		if overwritten {
			check(t, d.Mark("db", 1))
		}
		d.Close()
		check(t, index.Close())
		if !FullyCheckpointed(d.path) {
			t.Errorf("overwritten %v: the checkpoint does not count", overwritten)
		}
		if empty := emptied(t, d.path); empty != overwritten { // SQLite recovers an intact commit
			t.Errorf("overwritten %v: emptied %v", overwritten, empty)
		}
	}
}
