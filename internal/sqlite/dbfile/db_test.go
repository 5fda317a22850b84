package dbfile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestRepair(t *testing.T) {
	d, err := Open(t.Context(), filepath.Join(t.TempDir(), "db"))
	check(t, err)
	defer d.Close()
	check(t, d.PrepareWrites())
	check(t, d.Mark("id", 2))
	for _, damage := range []string{
		"DROP TABLE _holdfast", "DROP TABLE _litestream_seq", "DROP TABLE _litestream_lock",
		"DELETE FROM _holdfast", "DELETE FROM _litestream_seq", "UPDATE _holdfast SET epoch = 1",
	} {
		check(t, d.exec("INSERT INTO _litestream_seq VALUES (1, 5) ON CONFLICT DO UPDATE SET seq = seq + 5"))
		if repaired, err := d.Repair(); repaired || err != nil {
			t.Fatalf("before %s: repaired %t, %v", damage, repaired, err)
		}
		before, err := d.Marker()
		check(t, err)
		check(t, d.exec(damage))
		repaired, err := d.Repair()
		check(t, err)
		if after, err := d.Marker(); !repaired || after != (Marker{"id", 2, before.Revision + 1}) {
			t.Errorf("%s: %+v became %+v, %v", damage, before, after, err)
		}
	}
}

func TestRetainBesideAWriteTransaction(t *testing.T) {
	for name, c := range map[string]struct {
		before string
		epoch  uint64
		holds  bool
	}{
		"frames await a checkpoint": {"SELECT 1", 2, true},
		"the WAL can be reused":     {"PRAGMA wal_checkpoint", 2, false},
		"another epoch":             {"SELECT 1", 3, false},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.SkipUnlessLong(t) // each case waits for the lock
			path := filepath.Join(t.TempDir(), "db")
			d, err := Open(t.Context(), path)
			check(t, err)
			defer d.Close()
			check(t, d.PrepareWrites())
			check(t, d.Mark("id", 2))
			console, err := Open(t.Context(), path)
			check(t, err)
			defer console.Close()
			check(t, console.exec(c.before+"; BEGIN IMMEDIATE"))
			before, err := d.WAL()
			check(t, err)

			if err := d.Retain("id", c.epoch); (err == nil) != c.holds || err != nil && !errors.Is(err, ErrLocked) {
				t.Fatalf("Retain: %v", err)
			}
			check(t, console.exec("CREATE TABLE a (x); COMMIT; PRAGMA wal_checkpoint; CREATE TABLE b (x)"))
			if after, err := d.WAL(); err != nil || after.Includes(before) != c.holds {
				t.Errorf("the WAL went from %v to %v (%v)", before, after, err)
			}
		})
	}
}

func TestDatabaseWithoutARecordedModeIsPrivate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	answers(t, once(t, path), firstRow, "wal")
	check(t, RestoreMode(path))
	info, err := os.Stat(path)
	check(t, err)
	if info.Mode() != 0o600 {
		t.Errorf("its mode is %s", info.Mode())
	}
}
