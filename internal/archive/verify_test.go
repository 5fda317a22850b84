package archive_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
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
		if op == buckettest.OpGet && old.Owns(key) && strings.HasSuffix(key, "/data.tar.zst") {
			return s.store.Prune(t.Context(), plan)
		}
		return nil
	})
	v, err := restore.Verify(t.Context(), s.store, restore.VerifyOptions{ChecksumsOnly: true})
	check(t, err)
	equal(t, "damage", fmt.Sprint(v.Damage), "[]")
	equal(t, "backups", len(s.catalog().Backups), 1)
}

func TestBackupAndVerifyUnderEverySetting(t *testing.T) {
	for name, high := range map[string]bool{"low": false, "high": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if high {
				testenv.SkipUnlessLong(t)
			}
			p := newSite(t).initdb().startShipping(ship.Config{})
			p.sql("CREATE TABLE t AS SELECT generate_series(1, 5000) id", "ALTER TABLE t ADD PRIMARY KEY (id)", "VACUUM t", "CHECKPOINT")
			check(t, os.Truncate(filepath.Join(p.Data, p.sql("SELECT pg_relation_filepath('t')")), 30*8192)) // harmless holes, which need a closer look
			set := 0
			for setting := range strings.SplitSeq(p.sql(pgtest.HostileSettingsSQL(high)), "\n") {
				if _, err := p.query("ALTER ROLE ALL SET " + setting); err == nil {
					set++
				}
				_, _ = p.query("ALTER SYSTEM SET " + setting) // without a reload, only the scratch server reads it
			}
			if set < 150 {
				t.Fatalf("only %d settings were accepted", set)
			}
			for _, incremental := range []bool{false, true} {
				o := basebackup.Options{Incremental: incremental, PartSize: 10 << 20, WALTimeout: 30 * time.Second, SwitchWAL: p.SwitchWAL}
				server, err := pgx.ParseConfig(p.DSN())
				check(t, err)
				o.Login = pgsession.Superuser(0).For(server)
				b, err := basebackup.Create(t.Context(), p.store, o)
				check(t, err)
				equal(t, "incremental", b.Incremental(), incremental)
			}
			p.verify(0, "zeroed and missing pages")
			if v := p.catalog().Backups[1].Verification; !slices.Contains(v.Passed, "zeroed and missing pages") {
				t.Errorf("verification: %+v", v)
			}
		})
	}
}

// Each of these kept a check out of a database, or made it wait for ever.
func TestVerifyIsNotKeptOut(t *testing.T) {
	t.Parallel()
	p := newSite(t).initdb("max_prepared_transactions=2").startShipping(ship.Config{})
	p.sql("CREATE DATABASE closed ALLOW_CONNECTIONS false",
		"CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'no DDL today'; END$$",
		"CREATE EVENT TRIGGER freeze_schema ON ddl_command_start WHEN TAG IN ('CREATE EXTENSION') EXECUTE FUNCTION refuse()",
		"ALTER EVENT TRIGGER freeze_schema ENABLE ALWAYS",
		"BEGIN; LOCK ledger; CREATE TABLE unborn (id int PRIMARY KEY); INSERT INTO filler VALUES ('x'); PREPARE TRANSACTION 'before'")
	p.backup(p)
	p.sql("BEGIN; LOCK pg_db_role_setting IN EXCLUSIVE MODE; LOCK pg_extension; PREPARE TRANSACTION 'after'", "INSERT INTO filler VALUES ('y')")
	p.shipped()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var mu sync.Mutex
	phases := map[string]bool{}
	v, err := restore.Verify(ctx, p.store, restore.VerifyOptions{Options: restore.Options{Dir: p.mkdir(), BinDir: p.install.BinDir, Progress: func(p archiveapi.Progress) {
		mu.Lock()
		defer mu.Unlock()
		phases[p.Phase] = true
	}}})
	check(t, err)
	if !v.OK || !phases["looking for zeroed and missing pages in closed"] {
		t.Errorf("verification: %+v after %v", v, phases)
	}
}

func TestACheckThatCannotRunHasNotPassed(t *testing.T) {
	testenv.SkipUnlessLong(t)
	p := newSite(t).initdb().startShipping(ship.Config{})
	p.sql("CREATE TABLE t AS SELECT generate_series(1, 5000) id", "CHECKPOINT",
		"CREATE FUNCTION pg_catalog.get_raw_page(text, int8) RETURNS bytea LANGUAGE sql AS 'SELECT NULL::bytea'",
		"CREATE FUNCTION pg_catalog.get_raw_page(text, int4) RETURNS bytea LANGUAGE sql AS 'SELECT NULL::bytea'") // pageinspect cannot be installed
	check(t, os.Truncate(filepath.Join(p.Data, p.sql("SELECT pg_relation_filepath('t')")), 30*8192))
	p.backup(p)
	p.verify(2, "cannot look for zeroed and missing pages in database postgres")
	if v := p.catalog().Backups[0].Verification; v != nil {
		t.Errorf("it recorded %+v", v)
	}
}

func TestPruneBoundsTheHoldOfTheVerifiedBackup(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	verified := p.backup(p)
	check(t, s.store.PutVerification(t.Context(), archive.Verification{Backup: verified.ID, Time: time.Now(), OK: true}))
	p.fill(3000)
	newest := p.backup(p)
	p.shipped() // or the stop may interrupt the upload of its last segment
	p.stopShipping()
	s.holdfast(0, verified.ID+": it is the last verified backup", "backup", "prune", "--keep", "1")
	equal(t, "gaps within the hold", len(s.catalog().WAL.Gaps(verified.BeginLSN)), 0)

	prune := func() {
		plan, err := s.catalog().PlanPrune(archive.Retention{Backups: 1}, time.Now().Add(archiveapi.VerifiedHold))
		check(t, err)
		check(t, s.store.Prune(t.Context(), plan))
	}
	prune()
	c := s.catalog()
	if len(c.Backups) != 2 || !c.Restorable(c.Backups[0]) || len(c.WAL.Gaps(verified.BeginLSN)) != 1 || len(c.Gaps()) != 0 {
		t.Fatalf("after the hold: %d backups, gaps %v, reported %v", len(c.Backups), c.WAL.Gaps(verified.BeginLSN), c.Gaps())
	}
	s.verify(0, "All checksums match", "--checksums-only")
	s.restores("", "--backup", verified.ID, "--to-lsn", verified.EndLSN.String())

	check(t, s.store.PutVerification(t.Context(), archive.Verification{Backup: newest.ID, Time: time.Now(), OK: true}))
	equal(t, "gaps after the next verification", len(s.catalog().Gaps()), 0)
	prune()
	equal(t, "backups", len(s.catalog().Backups), 1)
}
