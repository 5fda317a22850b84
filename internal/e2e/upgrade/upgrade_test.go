package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/ledger"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const app = clustertest.AppUser

const contents = `SELECT (SELECT sum(id) FROM cold) || ' ' || (SELECT count(*) FROM scratch) || ' ' || convert_from(lo_get(4242), 'UTF8') || ' ' || similarity('word', 'word')
	|| ' ' || (SELECT proacl::text FROM pg_proc WHERE proname = 'citext_hash')`

// generatedChildSQL works before PostgreSQL 16.
const generatedChildSQL = `CREATE TABLE plain (a int, b int); CREATE TABLE derived (a int, b int GENERATED ALWAYS AS (a * 2) STORED) INHERITS (plain)`

func TestUpgradeThenFailOverAndRestore(t *testing.T) {
	t.Parallel()
	c := start(t, clustertest.Options{}, true)
	c.Primary().MustRun("switchover") // the old chain has a second timeline
	c.AwaitHealthy()
	primary, standby := c.Primary(), c.Standbys()[0]
	primary.Exec("postgres", "ALTER SYSTEM SET work_mem = '7MB'")
	primary.MustRun("config", "set", "statement_timeout=77s")
	primary.Exec(app, "CREATE EXTENSION pg_trgm", "CREATE EXTENSION citext", "CREATE TABLE cold AS SELECT generate_series(1, 1000) id",
		"CREATE UNLOGGED TABLE scratch AS SELECT generate_series(1, 5)", "SELECT lo_from_bytea(4242, 'large')")
	primary.Exec(app, churnSQL, "REVOKE ALL ON FUNCTION citext_hash FROM PUBLIC", "GRANT ALL ON FUNCTION citext_hash TO app",
		"CREATE TABLE parent (n int) PARTITION BY RANGE (n)", "CREATE TABLE part PARTITION OF parent DEFAULT", "INSERT INTO parent VALUES (1)")
	want := primary.Exec(app, contents)
	isLinked := c.pin(standby, "churn")
	load := c.StartLoad()

	primary.Exec(app, generatedChildSQL)
	c.expect(standby, 4, c.args("--check"), `cannot restore TABLE "public.derived" in database app`)
	primary.Exec(app, "DROP TABLE derived")
	c.expect(standby, 4, c.args(), "Ready to upgrade", "Writes will stop for about", "Linking a standby takes", "ALTER EXTENSION", "function public.citext_hash(", "needs confirmation")
	c.expectVersion(c.old)
	beforeUpgrade := time.Now()
	c.expect(standby, 0, c.args("--yes"), "runs PostgreSQL 18", "test-pg18")
	s := c.AwaitHealthy()
	c.expectVersion("18")
	if got := primary.Exec(app, contents); got != want {
		t.Errorf("the contents are %q, want %q", got, want)
	}
	if got := primary.Exec(app, "SELECT current_setting('work_mem') || current_setting('statement_timeout') || (last_analyze IS NOT NULL) FROM pg_stat_user_tables WHERE relname = 'cold'"); got != "7MB77strue" {
		t.Errorf("settings and statistics: %s", got)
	}
	if primary.Exec(app, "SELECT count(*) FROM pg_stats WHERE tablename = 'parent'") != "1" {
		t.Error("the partitioned table has no statistics")
	}
	if !isLinked() {
		t.Errorf("%s has copied its tables", standby.Name)
	}
	primary.Exec(app, wordsSQL)
	if s.Archive.Backups == 0 || len(s.Failovers) != 1 {
		t.Errorf("backups %d, failovers %d", s.Archive.Backups, len(s.Failovers))
	}
	c.expect(primary, 0, c.args("--yes"), "runs PostgreSQL 18")
	c.expect(primary, 4, []string{"upgrade", "--abort"})
	c.expect(primary, 0, []string{"node", "--check"})
	c.awaitClean()

	c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
	primary.Exec(app, "UPDATE pg_collation SET collversion = '1.0' WHERE collname = 'en-x-icu'")
	primary.Kill()
	load.AwaitWrites()
	primary.Start()
	c.awaitAlarm(primary, "built with 1.0")
	c.Primary().Exec(app, `ALTER COLLATION "en-x-icu" REFRESH VERSION`)
	c.AwaitHealthy()
	load.Verify()
	c.checkLinkedAfterFailover(primary)

	const rows = "SELECT count(*) FROM ledger"
	if _, got := c.queryRestored(c.bin, rows); got != c.Primary().Exec(app, rows) {
		t.Errorf("the restored ledger has %s rows, want %s", got, c.Primary().Exec(app, rows))
	}
	c.expect(primary, 1, []string{"restore", "--to", filepath.Join(c.Dir, "early"), "--to-time", beforeUpgrade.Format(time.RFC3339Nano)}, "use --from "+c.archive+"/test, which needs PostgreSQL "+c.old)
	if _, got := c.queryRestored(c.bin, rows, "--from", c.archive+"/"+clustertest.Name, "--pg-bin", c.bin); got != c.Primary().Exec(app, rows) {
		t.Errorf("a restore of the old URL has %s rows, want %s", got, c.Primary().Exec(app, rows))
	}
	r, got := c.queryRestored(c.BinDir, "SELECT max(id) FROM ledger", "--from", c.archive+"/"+clustertest.Name, "--old-archive")
	if !strings.Contains(r.Stdout, "later commits are in "+c.archive+"/test-pg18") {
		t.Error("the restore of the old archive does not name the new one")
	}
	if last := fmt.Sprint(lastBeforeLongestGap(load.Acks())); len(got) < len(last) || len(got) == len(last) && got < last {
		t.Errorf("the old archive ends at row %s, and %s was acknowledged before the upgrade", got, last)
	}

	// A blank host learns the version from the cluster, although node.yaml names the old one.
	blank := c.Standbys()[0]
	blank.Kill()
	must(t, os.RemoveAll(blank.StateDir()))
	must(t, os.RemoveAll(blank.DataDir()))
	c.Await("its absence", func(s api.Status) bool { return len(s.S) == 1 })
	blank.Start()
	c.awaitClean()
}

// checkLinkedAfterFailover compares the linked standby that a failover has promoted with the former
// primary, and then promotes the other.
func (c *fixture) checkLinkedAfterFailover(former *clustertest.Node) {
	if promoted := c.Primary(); promoted != former {
		want := c.Rows()
		c.Eventually("the same rows on "+former.Name, func() error {
			got, err := former.Query(app, clustertest.RowsSQL)
			if err == nil && !slices.Equal(got, want) {
				err = fmt.Errorf("it has %q, and %s has %q", got, promoted.Name, want)
			}
			return err
		})
		c.PromoteAndCheck(promoted, c.bin, want)
		c.expectLinked(1)
	} else {
		c.expectLinked(2)
	}
}

func lastBeforeLongestGap(acks ledger.Acks) (id int64) {
	var longest time.Duration
	for i := 1; i < len(acks); i++ {
		if gap := acks[i].At.Sub(acks[i-1].At); gap > longest {
			longest, id = gap, acks[i-1].ID
		}
	}
	return id
}

func TestCheckNamesEachObstacle(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := start(t, clustertest.Options{}, false)
	primary, standby := c.Primary(), c.Standbys()[0]
	c.expect(primary, 4, []string{"upgrade", "--bin", c.BinDir, "--yes"}, "later major version")
	c.expect(primary, 4, []string{"upgrade", "--bin", "/nonexistent", "--check"}, "has no program", "a, b, c")

	standby.Exec("postgres", "ALTER SYSTEM SET vacuum_defer_cleanup_age = 1") // removed in 16
	primary.Exec(app, "CREATE EXTENSION adminpack", "CREATE SUBSCRIPTION feed CONNECTION 'host=/nonexistent' PUBLICATION p WITH (connect = false, slot_name = NONE)")
	c.expect(standby, 4, c.args("--yes"), "on "+standby.Name+": the settings", "vacuum_defer_cleanup_age", "extension adminpack", "subscriptions")
	standby.Exec("postgres", "ALTER SYSTEM RESET vacuum_defer_cleanup_age")

	primary.Exec(app, "DROP EXTENSION adminpack", "DROP SUBSCRIPTION feed", "CREATE TABLE procs (p regproc)")
	c.expect(primary, 4, c.args("--check", "--json"), `"ok": false`, "pg_upgrade", "public.procs.p")
	primary.Exec(app, "DROP TABLE procs")

	// Each of these stops pg_upgrade or a login only after pg_upgrade --check has passed.
	for _, o := range []struct {
		cause, fix string
		texts      []string
	}{
		{"ALTER ROLE app SET force_parallel_mode = on", "ALTER ROLE app RESET ALL", []string{`ALTER ROLE "app" SET "force_parallel_mode"`, "unrecognized"}},
		{"GRANT EXECUTE ON FUNCTION pg_stat_reset_shared TO app; CREATE VIEW writes AS SELECT buffers_backend FROM pg_stat_bgwriter", "DROP VIEW writes", []string{`VIEW "public.writes" in database app`}},
		{"ALTER ROLE app SET session_preload_libraries = adminpack", `ALTER ROLE "app" RESET "session_preload_libraries"`,
			[]string{"role app cannot log in", `run ALTER ROLE "app" RESET "session_preload_libraries"`, "that a role or a database preloads"}},
	} {
		primary.Exec(app, o.cause)
		c.expect(primary, 4, c.args("--check"), o.texts...)
		primary.Exec(app, o.fix)
	}
	primary.Exec(app, "CREATE ROLE locked_out LOGIN; ALTER ROLE locked_out SET session_preload_libraries = absent") // no worse afterwards

	standby.Kill()
	c.expect(primary, 4, c.args("--check"), standby.Name+" is unreachable")
	standby.Start()
	c.awaitClean()
	c.expect(primary, 0, c.args("--check"))
	c.expectVersion(c.old)
	if s, err := primary.Status(); err != nil || s.Upgrade != nil || s.Epoch != 1 {
		t.Errorf("the checks changed the cluster: %+v, %v", s, err)
	}
	if conn, err := pgconn.Connect(t.Context(), strings.Replace(primary.SuperuserDSN("postgres"), "user=holdfast", "user=postgres", 1)); err == nil {
		_ = conn.Close(t.Context())
		t.Error("the bootstrap superuser can still log in without a password")
	}
}

func TestCheckComparesMinorReleases(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := start(t, clustertest.Options{Nodes: []string{"a"}}, false)
	c.Primary().Exec(app, testenv.AddColumnVersionsSQL)
	if testenv.KnowsColumnVersions(t, c.bin) {
		c.expect(c.Primary(), 0, c.args("--check"))
	} else {
		c.expect(c.Primary(), 4, c.args("--yes"), "newest minor release")
	}
}

// The only standby is the keeper, and the primary has its WAL and a tablespace on other disks.
func TestWitnessAndDiskLayout(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}}, false)
	primary, standby := c.Primary(), c.Standbys()[0]
	space, wal := c.postgresDir(filepath.Join(c.Dir, "space")), filepath.Join(primary.Dir(), "wal")
	primary.MustRun("cluster", "stop")
	must(t, os.Rename(filepath.Join(primary.DataDir(), "pg_wal"), wal))
	must(t, os.Symlink(wal, filepath.Join(primary.DataDir(), "pg_wal")))
	must(t, os.Rename(standby.DataDir(), standby.DataDir()+".away")) // a standby on this host would share the location
	standby.Kill()
	primary.MustRun("unfence", primary.Name)
	c.Primary().Exec(app, "CREATE TABLESPACE cold LOCATION '"+space+"'", "CREATE TABLE cold TABLESPACE cold AS SELECT generate_series(1, 1000) id")
	standby.Start()
	primary.MustRun("unfence", standby.Name)
	c.AwaitHealthy()

	load := c.StartLoad()
	c.expect(c.Node("w"), 0, c.args("--yes"))
	load.Verify()
	c.awaitClean()
	c.expectVersion("18")
	if target, _ := os.Readlink(filepath.Join(primary.DataDir(), "pg_wal")); target != wal {
		t.Errorf("the WAL is in %q, want %s", target, wal)
	}
	for _, n := range []*clustertest.Node{primary, standby} {
		if copies, _ := filepath.Glob(filepath.Join(n.DataDir(), "pg_tblspc", "*", "PG_*")); len(copies) != 1 || n.Exec(app, "SELECT count(*) FROM cold") != "1000" {
			t.Errorf("the tablespace of %s has %v", n.Name, copies)
		}
	}
	c.expectLinked(1)
}

func TestSingleNodeTwiceBehindAProxy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	between := testenv.PostgresMajor(t, 17)
	c := start(t, clustertest.Options{Nodes: []string{"a"}}, true)
	a := c.Primary()
	a.Exec(app, "SET ROLE app", "CREATE TABLE t (id int)")
	proxy := c.StartProxy(c.IssueProxy("web"), "--pool")
	stop, failed := make(chan struct{}), make(chan error, 1)
	go func() { failed <- writeUntil(t, stop, proxy.Listen) }()
	c.expect(a, 0, []string{"upgrade", "--bin", between, "--yes"}, "test-pg17")
	c.expect(a, 0, c.args("--yes"), "test-pg18")
	close(stop)
	if err := <-failed; err != nil {
		t.Errorf("a pooled client saw an error: %v", err)
	}
	a.Kill()
	a.Start()
	c.expectVersion("18")

	// A host that knows of no upgrade finds the present archive.
	const rows = "SELECT count(*) FROM t"
	want := a.Exec(app, rows)
	record := filepath.Join(a.StateDir(), "postgres-version.json")
	must(t, os.Rename(record, record+".away"))
	if _, got := c.queryRestored(c.bin, rows, "--pg-bin", c.bin); got != want {
		t.Errorf("restored %s rows, want %s", got, want)
	}
}

// writeUntil inserts rows in one session.
func writeUntil(t testing.TB, stop chan struct{}, address string) error {
	conn, err := pgconn.Connect(t.Context(), fmt.Sprintf("postgres://%s:%s@%s/%[1]s", app, clustertest.AppPassword, address))
	for err == nil {
		select {
		case <-stop:
			return conn.Close(t.Context())
		case <-time.After(20 * time.Millisecond):
			err = conn.Exec(t.Context(), "INSERT INTO t VALUES (1)").Close()
		}
	}
	return err
}

// Version 19 has wider multixact offsets, so pg_upgrade rewrites those files. It also moves the files of
// the large objects' metadata, and allows logical slots without wal_level = logical.
func TestUpgradeTo19(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	next := testenv.PostgresMajor(t, 19)
	c := start(t, clustertest.Options{BinDir: testenv.PostgresMajor(t, 18)}, true)
	c.bin = next
	primary := c.Primary()
	primary.Exec(app, churnSQL, "SELECT lo_from_bytea(4242, 'large')", "CREATE TABLE locked AS SELECT generate_series(1, 100) id",
		"BEGIN; SELECT FROM locked FOR KEY SHARE; SAVEPOINT s; UPDATE locked SET id = id + 1; COMMIT")
	const contents = "SELECT sum(id) || ' ' || convert_from(lo_get(4242), 'UTF8') FROM locked"
	load := c.StartLoad()
	c.expect(primary, 0, c.args("--yes"), "runs PostgreSQL 19", "test-pg19")
	load.Verify()
	c.awaitClean()
	c.expectLinked(2)

	primary = c.Primary()
	primary.Exec(app, "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")
	c.expect(primary, 0, []string{"node", "--check"})
	primary.Exec(app, "SELECT pg_drop_replication_slot('cdc')")
	c.expect(primary, 0, []string{"pages", "check"})
	c.expect(primary, 0, []string{"backup", "create"})
	c.expect(primary, 0, []string{"backup", "verify"})
	c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
	primary.Kill()
	s := c.Await("another primary", func(s api.Status) bool { return s.Open && s.Primary != primary.Name })
	if slices.ContainsFunc(s.Members, func(m api.Member) bool { return len(m.Pending()) > 0 }) {
		t.Errorf("a restart is pending: %+v", s.Members)
	}
	if got := c.Primary().Exec(app, "SELECT source FROM pg_settings WHERE name = 'max_locks_per_transaction'"); got != "default" {
		t.Errorf("the new primary has its limit of locks from the %s, and would warn of losing it", got)
	}
	if got := c.Primary().Exec(app, contents); got != "5150 large" {
		t.Errorf("after the upgrade and a failover, the contents are %q", got)
	}
}
