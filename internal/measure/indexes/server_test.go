package indexes

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/explain"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

var settings = []string{"fsync=off", "autovacuum=off", "shared_buffers=256MB", "shared_preload_libraries=pg_stat_statements"}

// fixture is a server that is surveyed like a member. Its tables belong to the role app.
type fixture struct {
	*pgtest.Server
	t      *testing.T
	ledger string
}

func start(t *testing.T, bin string) fixture {
	s := pgtest.New(t, bin)
	s.InitFromTemplate()
	s.Start(settings...)
	s.Exec("CREATE EXTENSION pg_stat_statements; CREATE ROLE app LOGIN; GRANT ALL ON SCHEMA public TO app")
	return fixture{s, t, filepath.Join(t.TempDir(), "index-usage.json")}
}

func (f fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f fixture) login(role string) *pgx.ConnConfig {
	cfg, err := pgx.ParseConfig(f.DSN())
	f.must(err)
	cfg.User, cfg.DefaultQueryExecMode = role, pgx.QueryExecModeSimpleProtocol
	cfg.RuntimeParams["client_encoding"] = "UTF8"
	return cfg
}

func (f fixture) connect() *pgx.Conn {
	c, err := pgx.ConnectConfig(f.t.Context(), f.login("app"))
	f.must(err)
	f.t.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

// run ends its session, which makes Postgres count its work.
func (f fixture) run(statements ...string) {
	f.t.Helper()
	c := f.connect()
	for _, sql := range statements {
		if _, err := c.Exec(f.t.Context(), sql); err != nil {
			f.t.Fatalf("%s: %v", sql, err)
		}
	}
	f.must(c.Close(f.t.Context()))
}

// survey reads the ledger's file anew, like an agent that has restarted.
func (f fixture) survey() Survey {
	f.t.Helper()
	s := Server{Name: "a", Planner: explain.Open, Ledger: NewLedger(f.ledger, func() string { return "" }, slog.New(slog.DiscardHandler)),
		Connect: func(ctx context.Context, database string) (*pgx.Conn, error) {
			return pgsession.OpenIn(ctx, pgsession.Superuser(0).For(f.login(f.User)), cmp.Or(database, "postgres"))
		}}
	survey, err := s.Survey(f.t.Context(), Request{Findings: true})
	f.must(err)
	if slices.ContainsFunc(survey.Unchecked, func(text string) bool { return !strings.Contains(text, noCertainIndex) }) {
		f.t.Errorf("unchecked: %q", survey.Unchecked)
	}
	return survey
}

func (f fixture) eventually(what string, holds func() bool) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 30*time.Second)
	defer cancel()
	if wait.Until(ctx, 50*time.Millisecond, holds) != nil {
		f.t.Fatalf("timed out waiting for %s", what)
	}
}

const noCertainIndex = "no index is certain to help"

func subjects(r Report, kind Kind) (names []string) {
	for _, f := range r.Findings {
		if f.Kind == kind {
			names = append(names, strings.TrimPrefix(f.Subject(), "public."))
		}
	}
	return slices.Sorted(slices.Values(names))
}

const surplusSchema = `CREATE TABLE parents (id int PRIMARY KEY);
CREATE TABLE t (id int PRIMARY KEY, a int, b text, c int NOT NULL, d int, e int, parent int REFERENCES parents, r int4range, EXCLUDE USING gist (r WITH &&));
INSERT INTO t SELECT i, i % 2, i, i FROM generate_series(1, 10) i;
CREATE INDEX of_primary_key ON t (id); CREATE UNIQUE INDEX second_unique ON t (id);
CREATE INDEX prefix ON t (a); CREATE INDEX kept ON t (a, b); CREATE INDEX "Twin<""s>" ON t (a, b); CREATE INDEX included ON t (a) INCLUDE (b);
CREATE INDEX includes_more ON t (a) INCLUDE (d); CREATE INDEX other_order ON t (a, b DESC); CREATE INDEX partial ON t (a, b) WHERE c > 1;
CREATE INDEX plain ON t (b); CREATE INDEX other_class ON t (b text_pattern_ops); CREATE INDEX other_collation ON t (b COLLATE "POSIX");
CREATE INDEX other_method ON t USING hash (b); CREATE INDEX lowered ON t (lower(b)); CREATE INDEX lowered_again ON t (lower(b)); CREATE INDEX raised ON t (upper(b));
CREATE UNIQUE INDEX identity ON t (c); ALTER TABLE t REPLICA IDENTITY USING INDEX identity;
CREATE INDEX foreign_key ON t (parent); CREATE INDEX wider_key ON t (parent, a); CREATE INDEX clustered ON t (e); ALTER TABLE t CLUSTER ON clustered;
CREATE TABLE p (k int, v int, w int, x int) PARTITION BY LIST (k); CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1); CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2);
CREATE INDEX partitioned ON p (v); CREATE INDEX on_only ON ONLY p (w); CREATE INDEX key_of_a_partition ON p (x); ALTER TABLE p2 ADD FOREIGN KEY (x) REFERENCES parents`

func TestCatalog(t *testing.T) {
	t.Parallel()
	testCatalog(t, start(t, pgtest.BinDir(t)))
}

func TestIndexesOfOtherMajors(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, major := range []int{13, 18, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			bin := testenv.PostgresMajor(t, major)
			testCatalog(t, start(t, bin))
			testCounters(t, start(t, bin))
			testMissing(t, start(t, bin))
		})
	}
}

func testCatalog(t *testing.T, f fixture) {
	f.run(surplusSchema)
	if _, err := f.connect().Exec(t.Context(), "CREATE UNIQUE INDEX CONCURRENTLY failed ON t (a)"); err == nil {
		t.Fatal("the table has no duplicates")
	}
	if _, err := f.connect().Exec(t.Context(), "REINDEX INDEX CONCURRENTLY failed"); err == nil {
		t.Fatal("the rebuild found no duplicates")
	}
	blocker, builder, building := f.connect(), f.connect(), make(chan error, 1)
	_, err := blocker.Exec(t.Context(), "BEGIN; INSERT INTO parents VALUES (1)")
	f.must(err)
	go func() {
		_, err := builder.Exec(t.Context(), "REINDEX INDEX CONCURRENTLY parents_pkey")
		building <- err
	}()
	watcher := f.connect()
	f.eventually("the rebuild to wait", func() bool {
		if len(building) > 0 {
			t.Fatalf("the rebuild has ended: %v", <-building)
		}
		return watcher.QueryRow(t.Context(), "SELECT 1 FROM pg_class WHERE relname = 'parents_pkey_ccnew'").Scan(new(int)) == nil
	})
	f.Exec("CREATE ROLE nobody LOGIN")
	foreign, err := Foreign(f.login("nobody")).Survey(t.Context(), Request{Findings: true})
	f.must(err)
	for _, r := range []Report{Combine(time.Now(), f.survey()), Combine(time.Now(), foreign)} {
		for kind, want := range map[Kind]string{
			Invalid:   "failed failed_ccnew",
			Redundant: `"Twin<""s>" included lowered_again of_primary_key prefix`,
			Unused:    "other_class other_collation other_method other_order partial partitioned plain raised", // the others replace one, or have a purpose
		} {
			if got := strings.Join(subjects(r, kind), " "); got != want {
				t.Errorf("%s on %s:\n got %s\nwant %s", kind, r.Servers, got, want)
			}
		}
	}

	f.Exec("SELECT pg_cancel_backend(pid) FROM pg_stat_progress_create_index")
	if <-building == nil {
		t.Fatal("the rebuild was not interrupted")
	}
	f.must(blocker.Close(t.Context()))
	f.run("UPDATE t SET a = id")
	survey := f.survey()
	if got := subjects(Report{Findings: survey.Findings}, Invalid); !slices.Equal(got, []string{"failed", "failed_ccnew", "parents_pkey_ccnew"}) {
		t.Errorf("after the interrupted rebuild, these are invalid: %s", got)
	}
	for _, d := range survey.Droppable {
		f.run(d.SQL...)
	}
	for _, finding := range survey.Findings {
		f.run(finding.SQL...)
	}
	if left := f.survey().Findings; len(left) > 0 {
		t.Errorf("after all advice: %+v", left)
	}
	f.run("CREATE TABLE failed_ccnew ()") // the leftover was dropped, and not rebuilt
}

func TestCounters(t *testing.T) {
	t.Parallel()
	testCounters(t, start(t, pgtest.BinDir(t)))
}

// testCounters ages the ledger before each event, and sees whether the index still counts as unused.
func testCounters(t *testing.T, f fixture) {
	f.run("CREATE TABLE t (k int, v int) PARTITION BY LIST (k); CREATE TABLE t1 PARTITION OF t DEFAULT; CREATE INDEX i ON t (v); INSERT INTO t VALUES (1, 1)")
	scan := func() { f.run("SET enable_seqscan = off", "SELECT FROM t WHERE v = 1") }
	use := func() Use { return slices.Collect(maps.Values(f.survey().Usage["postgres"].Indexes))[0] }
	scan()
	f.eventually("the scan to count", func() bool { return use().Scans == 1 })
	for _, c := range []struct {
		name  string
		event func()
		drop  bool
	}{
		{"nothing", func() {}, true},
		{"a restart", func() { f.Stop(); f.Start(settings...) }, true},
		{"a reset", func() { f.Exec("SELECT pg_stat_reset()") }, false},
		{"a scan and a crash", func() { scan(); f.Kill(); f.Start(settings...) }, false},
		{"a scan and another crash", func() { scan(); f.Kill(); f.Start(settings...) }, false},
		{"a reset of one counter", func() { f.Exec("SELECT pg_stat_reset_single_table_counters('t1_v_idx'::regclass)") }, false},
		{"a scan", scan, false},
	} {
		ledger := NewLedger(f.ledger, nil, slog.Default())
		ledger.load()
		for oid, u := range ledger.databases["postgres"].Indexes {
			u.QuietS = int64(dropAfter.Seconds())
			ledger.databases["postgres"].Indexes[oid] = u
		}
		ledger.save([]string{"postgres"})
		c.event()
		f.eventually("the verdict after "+c.name, func() bool { return advisesDrop(Combine(time.Now(), f.survey())) == c.drop })
		if use().Scans < 1 {
			t.Errorf("%s has lost the first scan", c.name)
		}
	}
	f.must(os.WriteFile(f.ledger, []byte(`{"format":2,"databases":7}`), 0o600))
	if u := use(); u.QuietS != 0 {
		t.Errorf("after a file of a later release: %+v", u)
	}
}

func TestFormat1StaysReadable(t *testing.T) {
	l := NewLedger("testdata/format1.json", nil, slog.Default())
	l.load()
	u := l.databases["app"]
	next := u.after(reading{At: u.ReadAt.Add(time.Minute), Generation: "16384 1798761600.5", Members: "0.1", Counting: true, Counters: []counter{{OID: 16400, Scans: 19}}})
	if got, want := next.Indexes[16400], (Use{Counter: 19, Scans: 206, QuietSince: newYear, QuietS: 3660}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
