package importdb_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestImport(t *testing.T) { testImport(t, 0) }

func TestImportFromOlderMajors(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Run("13", func(t *testing.T) { testImport(t, 13) })
	t.Run("13 to 18", func(t *testing.T) {
		t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 18))
		testImport(t, 13)
	})
	for _, major := range []int{13, 18} {
		t.Run(fmt.Sprintf("%d to %[1]d", major), func(t *testing.T) {
			t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, major))
			testImport(t, 0)
		})
	}
}

func TestImportInto19(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 19))
	t.Run("from 19", func(t *testing.T) { testImport(t, 0) })
	t.Run("from 17", func(t *testing.T) { testImport(t, 17) })
}

func testImport(t *testing.T, major int) {
	m := newMove(t, major)
	m.Primary().Exec("postgres", "CREATE DATABASE shop") // as `cluster deploy` leaves it

	m.source.exec("CREATE TABLE no_key (n int)")
	m.before = m.source.footprint()
	m.expect(4, m.startArgs(), "public.no_key has no replica identity", `ALTER TABLE "public"."no_key" REPLICA IDENTITY FULL;`)
	m.requireUntouched()
	m.source.exec("ALTER TABLE no_key REPLICA IDENTITY FULL")
	m.before = m.source.footprint()
	t.Log(m.expect(0, m.startArgs("--check"), "public.sessions", "public.keyless_json", "public.generated_key", "large objects", "cutover: writer"))
	m.requireUntouched()

	m.expect(0, m.startArgs(), "under way")
	m.expect(0, m.startArgs(), "already under way")
	s := m.awaitReady()
	if !slices.Equal(s.RolesWithoutPassword, []string{"writer"}) || s.LagBytes == nil || s.RetainedWALBytes == nil ||
		strings.Contains(strings.Join(s.Notes, ""), "lacks these objects") {
		t.Errorf("status is %+v", s)
	}
	t.Log(m.expect(0, []string{"status"}, "streaming"))
	target := func(user, password string) string {
		return fmt.Sprintf("host=%s port=%d dbname=shop user=%s password='%s'", m.Primary().Host, m.Port, user, password)
	}
	if _, err := query(target("owner", ownerPassword), "SELECT"); err == nil || !strings.Contains(err.Error(), "53300") {
		t.Errorf("a client of the target before the cutover: %v", err)
	}

	if _, err := query("host=" + m.Primary().RunDir() + " port=1 user=holdfast replication=database"); err == nil {
		t.Error("the relay serves a process that is not the primary's")
	}

	// None of this is replicated, except the rows of parent.
	m.source.exec("INSERT INTO parent VALUES (3)", "REFRESH MATERIALIZED VIEW parents", "REFRESH MATERIALIZED VIEW a_parents_again",
		"SELECT lo_unlink(9003), lo_put(9002, 4500000, 'late'), lo_from_bytea(9005, 'new')", "GRANT SELECT ON LARGE OBJECT 9005 TO PUBLIC")
	m.source.admin("postgres", `CREATE ROLE late IN ROLE "Read ers"`)
	m.Primary().Exec("postgres", "ALTER ROLE writer PASSWORD 'new'")
	m.expect(4, []string{"cutover"}, "--yes")
	m.requireUndisturbed()
	t.Log(m.expect(0, cutover, "is open in this cluster", `ALTER DATABASE "shop" CONNECTION LIMIT 90;`))
	m.requireMoved("shop")
	m.expect(0, cutover, "done")
	m.expect(4, abort, "cutover is done")

	got := mustQuery(t, target("writer", "new"), "INSERT INTO orders (customer, amount) VALUES (1, 1)", `SELECT concat_ws('|', current_setting('search_path'),
		current_setting('DateStyle'), pg_has_role('late', 'Read ers', 'MEMBER'), (SELECT count(*) FROM private), (SELECT datconnlimit FROM pg_database WHERE datname = 'shop'))`)
	if want := `"$user", public, "Odd ""schema"""|German, DMY|t|1|90`; got != want {
		t.Errorf("the application sees %s, want %s", got, want)
	}
	if got := mustQuery(t, target("owner", ownerPassword), "INSERT INTO customers (email) VALUES ('new')",
		"SELECT rolreplication OR pg_has_role('pg_signal_backend', 'MEMBER') FROM pg_roles WHERE rolname = current_user"); got != "f" {
		t.Error("the owner has the import's rights in the cluster")
	}
	m.goBack("shop")
	m.awaitWrites()
}

func TestOffline(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0, "wal_level = minimal", "max_wal_senders = 0")
	m.source.admin("postgres", "ALTER ROLE owner NOREPLICATION")
	m.source.exec("CREATE TABLE no_key AS SELECT 1 AS n")
	m.before = m.source.footprint()
	m.expect(4, m.startArgs("--check"), "wal_level = minimal", "--offline")
	m.expect(0, m.startArgs("--offline", "--database", "Other name"))
	if s := m.awaitReady(); s.Phase != pgimport.PhaseCopied {
		t.Errorf("status is %+v", s)
	}
	m.awaitWrites() // the cutover must notice these
	m.requireUntouched()
	m.requireUndisturbed()
	m.expect(0, cutover)
	m.requireMoved("'Other name'")
}

func TestObstacles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0, "max_replication_slots = 1", "synchronous_commit = local", "synchronous_standby_names = '*'")
	m.Primary().Exec("postgres", "CREATE DATABASE shop")
	m.Primary().Exec("shop", "CREATE TABLE precious ()")
	m.source.admin("shop", "ALTER ROLE owner NOREPLICATION", "REVOKE pg_signal_backend FROM owner", "CREATE TABLE theirs (id int PRIMARY KEY)",
		"SELECT lo_create(7)", "ALTER TABLE private FORCE ROW LEVEL SECURITY", "ALTER TABLE orders_0 ENABLE ALWAYS TRIGGER counted",
		"CREATE TABLE deferred (id int PRIMARY KEY DEFERRABLE)", "UPDATE pg_extension SET extname = 'absent' WHERE extname = 'pg_trgm'",
		"BEGIN; INSERT INTO parent VALUES (9); PREPARE TRANSACTION 'forgotten'")
	m.before = m.source.footprint()
	for _, args := range [][]string{m.startArgs("--check"), m.startArgs()} {
		t.Log(m.expect(4, args, "already has a database shop", "may not replicate", `"pg_signal_backend"`, "cannot read public.theirs",
			"cannot publish table public.theirs", "large objects of postgres", "hides rows of public.private", "trigger counted on public.orders_0",
			"public.deferred has no replica identity", "extension absent is missing on a, b, c", "'forgotten'", "1 free replication slots", "contains *"))
	}
	m.expect(4, []string{"start", m.source.dsn() + "?password=wrong-s3cret"}, "password authentication failed", "Warning")
	m.expect(4, m.startArgs("--database", "postgres"), "--database NAME")
	m.expect(1, []string{"start", "host=127.0.0.1 password='s3cret"}, "not closed")
	m.expect(1, []string{"start", "host=127.0.0.1", "password=s3cret"}, "one argument")
	m.expect(0, []string{"status"}, "no import")
	m.expect(4, cutover, "phase none")
	m.expect(0, abort, "no import")
	m.requireUntouched()
	m.requireUndisturbed()
}

// TestRefusedCutovers goes through what must keep a cutover from opening the target.
func TestRefusedCutovers(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	m.expect(0, m.startArgs())
	m.awaitReady()
	notReady := func(text string) {
		t.Helper()
		m.await(text, func(s pgimport.Status) bool {
			return !s.Ready && strings.Contains(fmt.Sprint(s.Blockers, s.ApplyError), text)
		})
	}

	superuser := connect(t, m.source.adminDSN("shop"))
	notReady("cannot stop superusers")
	m.expect(4, cutover, "cannot stop superusers")
	must(t, superuser.Close(t.Context()))

	m.source.exec("BEGIN; INSERT INTO parent VALUES (9); PREPARE TRANSACTION 'open'")
	m.expect(4, cutover, "'open'")
	m.source.exec("ROLLBACK PREPARED 'open'")

	for _, ddl := range []string{"CREATE INDEX late ON keyless (n)", "GRANT TRUNCATE ON ledger TO writer", "ALTER TYPE mood ADD VALUE 'glad'",
		"SET ROLE owner; CREATE TABLE late_table AS SELECT 1 AS n WHERE current_user = session_user"} {
		m.source.exec(ddl)
		notReady("the schemas differ")
		m.expect(4, cutover, "the schemas differ")
		m.Primary().Exec("shop", ddl)
		m.awaitReady()
	}
	// A column's internal version, as PostgreSQL 15.20 sets it, is no difference.
	m.source.admin("shop", "UPDATE pg_attribute SET attoptions = coalesce(attoptions, '{pg_attver=1}') WHERE attrelid = 'late_table'::regclass AND attnum > 0")

	const addColumn = "ALTER TABLE ledger ADD COLUMN note text"
	m.source.exec(addColumn)
	notReady(`missing replicated column: "note"`)
	m.awaitAlarm("import-failing", true)
	requireBackoff(m)
	m.expect(4, cutover, "public.ledger.note")
	m.Primary().Exec("shop", addColumn)
	m.awaitReady()
	m.awaitAlarm("import-failing", false)

	m.Primary().Exec("shop", "UPDATE child SET extra = 'wrong'")
	m.expect(3, cutover, "public.child differ")
	notReady("public.child differ")
	m.Primary().Exec("shop", "UPDATE child SET extra = 'x'")
	m.requireUndisturbed()

	// Only the step after the last write waits for this lock.
	blocker := connect(t, m.Primary().SuperuserDSN("postgres"))
	done := m.atStep("closing the source", func() {
		if err := blocker.Exec(t.Context(), "BEGIN; LOCK holdfast_import.state").Close(); err != nil {
			t.Error(err)
		}
	})
	m.expect(4, []string{"cutover", "--yes", "--timeout", "3s"}, "did not finish within 3s", "The source accepts writes")
	done()
	m.awaitWrites()
	must(t, blocker.Close(t.Context()))
	m.awaitReady()

	m.expect(0, cutover)
	m.requireMoved("shop")
}

// rolesSQL leaves out the role that the agent creates whenever it first plans a statement.
const rolesSQL = "ARRAY(SELECT rolname FROM pg_roles WHERE rolname <> 'holdfast_explain' ORDER BY 1)"

func TestAbort(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	m.Primary().Exec("postgres", "CREATE DATABASE shop")
	catalog := func() string {
		return m.Primary().Exec("postgres", `SELECT concat(ARRAY(SELECT (oid, datname) FROM pg_database ORDER BY 1), `+rolesSQL+`,
			ARRAY(SELECT subname FROM pg_subscription))`)
	}
	before := catalog()
	for _, step := range []string{"creating the publication", "dumping", "restoring", "subscribing", ""} {
		reached := m.atStep(step, func() {})
		m.expect(0, m.startArgs())
		reached()
		if step == "" {
			m.awaitReady()
			if r := m.Primary().Run("upgrade", "--bin", m.BinDir, "--yes"); r.Code != 4 || !strings.Contains(r.Stderr, "import is in progress") {
				t.Errorf("a major upgrade during an import: %s", r)
			}
		}
		m.expect(0, abort, "as it was")
		m.requireUntouched()
		if now := catalog(); now != before {
			t.Fatalf("after an abort while %s, the cluster has %s; it had %s", step, now, before)
		}
	}
	m.requireUndisturbed()

	m.expect(0, m.startArgs())
	m.awaitReady()
	m.source.stop("fast")
	m.expect(0, []string{"abort", "--force"}, "was not cleaned", "pg_drop_replication_slot")
	m.source.start()
	m.source.exec(m.awaitPhase(pgimport.PhaseAborted).CleanupSQL...)
	m.requireUntouched()
}

// TestGivesUp: a copy that can never succeed must not be repeated, nor keep its slot.
func TestGivesUp(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	// The row comes after the rehearsal: the slot waits for its transaction.
	late := connect(t, m.source.adminDSN("postgres"))
	must(t, late.Exec(t.Context(), "BEGIN; SELECT txid_current()").Close())
	reached := m.atStep("creating the slot", func() {})
	m.expect(0, m.startArgs())
	reached()
	m.source.admin("shop", "SET session_replication_role = replica", "INSERT INTO orders (customer, amount) VALUES (999, 1)")
	must(t, late.Exec(t.Context(), "COMMIT").Close())
	if s := m.awaitPhase(pgimport.PhaseFailed); !strings.Contains(s.Error, "violates foreign key") || !strings.Contains(s.Error, "(999)") || s.Restarted != "" {
		t.Errorf("status is %+v", s)
	}
	if n := strings.Count(readFile(t, m.Primary().LogFile()), "copying the rows"); n != 1 {
		t.Errorf("the rows were copied %d times", n)
	}
	m.awaitAlarm("import-failing", true)
	m.requireUntouched()
	m.expect(0, abort)
	m.awaitAlarm("import-failing", false)
}

// TestFromCluster imports from another holdfast cluster, with verified TLS and a dead first host.
// The commands run on a witness.
func TestFromCluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	from := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--profile", "patient"}})
	old := from.Primary()
	old.SetServerCertificate(time.Hour)
	old.MustRun("config", "reload")
	old.MustRun("config", "set", "wal_level=logical")
	old.MustRun("restart")
	from.Eventually("the certificate", old.VerifyFull)
	old.Exec("app", "ALTER ROLE app REPLICATION", "GRANT pg_signal_backend TO app", "SET ROLE app", "CREATE TABLE t AS SELECT generate_series(1, 1000) AS n", "ALTER TABLE t ADD PRIMARY KEY (n)")
	dsn := fmt.Sprintf("host=%s,%[1]s port=%d,%d user=app sslmode=verify-full sslrootcert=%s/root.crt", old.Host, testenv.Port(t), from.Port, old.EtcDir())

	m := &move{t: t, Cluster: clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}, InitFlags: []string{"--profile", "patient"}})}
	witness := m.Node("w")
	witness.Env = []string{"PGPASSWORD=" + clustertest.AppPassword}
	witness.MustRun("import", "start", dsn)
	m.awaitReady()
	from.Primary().Exec("app", "DELETE FROM t WHERE n > 900")
	witness.MustRun("import", "cutover", "--yes")
	if got := mustQuery(t, m.Primary().AppDSN(), "SELECT count(*) FROM t"); got != "900" {
		t.Errorf("the target has %s rows", got)
	}
}

// TestTruncate follows the manual's advice for a TRUNCATE that PostgreSQL cannot apply, and truncates during the comparison.
func TestTruncate(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	m.expect(0, m.startArgs())
	m.awaitReady()
	m.source.exec("TRUNCATE customers CASCADE; INSERT INTO customers (id) OVERRIDING SYSTEM VALUE SELECT generate_series(1, 50)")
	m.await("an apply error", func(s pgimport.Status) bool { return strings.Contains(s.ApplyError, "cannot truncate") })
	m.Primary().Exec("shop", "ALTER TABLE orders DROP CONSTRAINT orders_customer_fkey")
	m.await("only the missing key", func(s pgimport.Status) bool {
		return s.ApplyError == "" && len(s.Blockers) == 1 && strings.Contains(s.Blockers[0], "orders_customer_fkey")
	})
	m.Primary().Exec("shop", "ALTER TABLE orders ADD FOREIGN KEY (customer) REFERENCES customers")
	m.awaitReady()
	done := m.atStep("comparing", func() { m.source.exec("TRUNCATE keyless") })
	m.expect(0, cutover)
	done()
	m.requireMoved("shop")
}

func TestSourceWithANewerMinorRelease(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	m.source.admin("shop", testenv.AddColumnVersionsSQL, "ALTER TABLE versioned OWNER TO owner")
	if testenv.KnowsColumnVersions(t, m.BinDir) {
		m.expect(0, m.startArgs("--check"))
	} else {
		m.expect(4, m.startArgs(), "newest minor release")
	}
}
