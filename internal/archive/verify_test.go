package archive_test

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestCorruptionInTheSource(t *testing.T) {
	testenv.SkipUnlessLong(t)
	p := newSite(t).initdb().startShipping(ship.Config{})
	// An index that is out of order has valid checksums.
	p.sql("INSERT INTO ledger (id) VALUES (-1), (1)", "UPDATE pg_index SET indoption = '1' WHERE indrelid = 'ledger'::regclass")
	if p.backup(p).Major() >= 14 {
		p.verify(3, "ledger_pkey")
	}

	f, err := os.OpenFile(filepath.Join(p.Data, p.sql("SELECT pg_relation_filepath('ledger')")), os.O_WRONLY, 0)
	check(t, err)
	_, err = f.WriteAt([]byte("rot"), 4000)
	check(t, cmp.Or(err, f.Close()))
	if _, err := p.tryBackup(basebackup.Options{}); err == nil || !strings.Contains(err.Error(), "checksum verification failed in file") {
		t.Errorf("backup of a corrupt page: %v", err)
	}
	equal(t, "backups", len(p.catalog().Backups), 1)
}

// Zeroed and missing pages have no checksum to fail.
func TestHolesInTheSource(t *testing.T) {
	testenv.SkipUnlessLong(t)
	p := newSite(t).initdb("autovacuum=off").startShipping(ship.Config{})
	const page = 8192
	for _, c := range []struct {
		setup  []string
		damage func(*os.File) error
		code   int
	}{
		{[]string{"ALTER TABLE t ADD PRIMARY KEY (id)"}, func(f *os.File) error { _, err := f.WriteAt(make([]byte, page), 3*page); return err }, 3},
		{[]string{"VACUUM t"}, func(f *os.File) error { _, err := f.WriteAt(make([]byte, page), 3*page); return err }, 3},
		{[]string{"CREATE INDEX ON t ((id % 2))"}, func(f *os.File) error { return f.Truncate(3 * page) }, 3},
		{[]string{"ALTER TABLE t ADD PRIMARY KEY (id)", "VACUUM t"}, func(f *os.File) error { return f.Truncate(30 * page) }, 0}, // as after an extension
	} {
		p.sql(append(append([]string{"DROP TABLE IF EXISTS t", "CREATE TABLE t AS SELECT generate_series(1, 5000) id"}, c.setup...), "CHECKPOINT")...)
		f, err := os.OpenFile(filepath.Join(p.Data, p.sql("SELECT pg_relation_filepath('t')")), os.O_WRONLY, 0)
		check(t, err)
		check(t, cmp.Or(c.damage(f), f.Close()))
		p.backup(p)
		p.verify(c.code, map[int]string{0: "zeroed and missing pages", 3: "table public.t in database postgres has lost rows"}[c.code])
	}
}

func TestPruneDuringAVerificationIsNoDamage(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	old := p.backup(p)
	p.backup(p)
	plan, err := s.catalog().PlanPrune(archive.Retention{Backups: 1}, time.Now())
	check(t, err)
	s.faults.SetHook(func(op buckettest.Op, key string) error {
		if op == buckettest.OpGet && old.Owns(key) && strings.HasSuffix(key, "/data.tar.gz") {
			return s.store.Prune(t.Context(), plan)
		}
		return nil
	})
	v, err := restore.Verify(t.Context(), s.store, restore.VerifyOptions{ChecksumsOnly: true})
	check(t, err)
	equal(t, "damage", fmt.Sprint(v.Damage), "[]")
	equal(t, "backups", len(s.catalog().Backups), 1)
}
