package dba

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/faults"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func startSingle(t *testing.T) (*drill, *clustertest.Node) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	d := &drill{Cluster: clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}}), t: t}
	d.awaitWritable()
	return d, d.Primary()
}

func (d *drill) awaitWritable() {
	d.t.Helper()
	d.Await("writes", func(s api.Status) bool { return s.Writes().Answer == api.Yes })
}

// awaitUnwritable also expects a fault of that kind to be sent.
func (d *drill) awaitUnwritable(n *clustertest.Node, kind alarm.Kind, why string) {
	d.t.Helper()
	s := d.Await(why, func(s api.Status) bool { return s.Writes().Answer == api.No && strings.Contains(s.Writes().Why, why) })
	if all := faults.Of(s); !slices.ContainsFunc(all, func(f notify.Fault) bool { return f.Kind == kind }) {
		d.t.Errorf("no %s among %v", kind, all)
	}
	if headline, _, _ := strings.Cut(n.Run("status").Stdout, "\n"); headline == "" || strings.Contains(headline, ": accepting writes") {
		d.t.Errorf("status begins with %q", headline)
	}
}

func TestFrozenSingleNode(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d, n := startSingle(t)
	file, err := os.ReadFile(filepath.Join(n.DataDir(), "postmaster.pid"))
	d.must(err)
	postmaster, _, _ := strings.Cut(string(file), "\n")
	backends, err := n.Query("postgres", "SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid()")
	d.must(err)
	signal := func(sig syscall.Signal) {
		for _, text := range append([]string{postmaster}, backends...) {
			if pid, err := strconv.Atoi(text); err == nil {
				_ = syscall.Kill(pid, sig) // a probe's backend may have ended
			}
		}
	}
	signal(syscall.SIGSTOP)
	defer signal(syscall.SIGCONT)
	d.awaitUnwritable(n, alarm.NoWrites, "test commits")
	if code, _, _ := n.Get("/primary"); code != http.StatusServiceUnavailable {
		t.Errorf("/primary answers %d", code)
	}
	signal(syscall.SIGCONT)
	d.awaitWritable()
}

func TestReadOnlyDatabases(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d, n := startSingle(t)
	const kind, readOnly = "databases-read-only", " SET default_transaction_read_only = "
	n.Exec("postgres", "ALTER DATABASE app"+readOnly+"on")
	d.awaitUnwritable(n, kind, "in database app, ALTER")
	n.Exec("postgres", "CREATE DATABASE current") // app is now read-only on purpose
	d.awaitWritable()
	n.Exec("postgres", "ALTER DATABASE current ALLOW_CONNECTIONS false")
	d.awaitUnwritable(n, kind, "no application database")
	n.Exec("postgres", "ALTER ROLE app"+readOnly+"off") // overrides the database's setting
	d.awaitWritable()
}

func TestEmptyDatabaseHidesNoReadOnlyOne(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d, n := startSingle(t)
	n.Exec("app", "CREATE TABLE public.orders ()")
	n.Exec("postgres", "CREATE DATABASE other", "ALTER DATABASE app SET default_transaction_read_only = on")
	d.awaitUnwritable(n, "databases-read-only", "in database app, ALTER")
	n.Exec("other", "CREATE TABLE public.orders ()")
	d.awaitWritable()
}

func TestConnectionLimitReached(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d, n := startSingle(t)
	for range 5 {
		c, err := pgconn.Connect(t.Context(), n.AppDSN())
		d.must(err)
		t.Cleanup(func() { _ = c.Close(context.Background()) })
	}
	for _, kind := range []string{"role", "database"} {
		n.Exec("postgres", "ALTER "+kind+" app CONNECTION LIMIT 5")
		d.awaitUnwritable(n, "connections-full", "the "+kind+"'s CONNECTION LIMIT of 5 is reached")
		d.awaitAlarm(n, "connections", kind+" app uses")
		for _, raised := range []alarm.Kind{"connections", "connections-full"} {
			d.awaitAlarm(n, raised, "5 are of role app in database app (application unnamed, from 127.0.0.1)")
		}
		n.Exec("postgres", "ALTER "+kind+" app CONNECTION LIMIT -1")
		d.awaitWritable()
		d.awaitAlarm(n, "connections", "")
	}
}

func TestOldTransactions(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d, n := startSingle(t)
	for _, setting := range []string{"holdfast.long_transaction=banana", "holdfast.long_transactions=8h"} {
		if r := n.Run("config", "set", setting); r.Code == 0 {
			t.Errorf("%s is accepted: %s", setting, r)
		}
	}
	n.MustRun("config", "set", "holdfast.long_transaction=1s", "max_prepared_transactions=5")
	n.MustRun("restart", "--yes")
	d.awaitWritable()
	report, err := pgconn.Connect(t.Context(), n.AppDSN())
	d.must(err)
	defer func() { _ = report.Close(context.Background()) }()
	d.must(report.Exec(t.Context(), "SET application_name = report; BEGIN").Close())
	d.awaitAlarm(n, "long-transaction", "role app in database app (application report, from 127.0.0.1) has been open")
	d.must(report.Close(t.Context()))
	n.Exec("postgres", "BEGIN", `PREPARE TRANSACTION E'two\nlines  é''s'`)
	n.Exec("postgres", "BEGIN", "PREPARE TRANSACTION 'plain'")
	d.awaitAlarm(n, "long-transaction", "2 transactions are older than 1s")
	s, err := n.Status()
	d.must(err)
	_, statement, _ := strings.Cut(s.PrimaryAlarm("long-transaction"), " or ")
	n.Exec("postgres", strings.TrimSuffix(statement, " ends it"))
	d.awaitAlarm(n, "long-transaction", "ROLLBACK PREPARED 'plain'")
}

func TestNoFreeConnection(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d, n := startSingle(t)
	var held []*pgconn.PgConn
	for {
		c, err := pgconn.Connect(t.Context(), n.AppDSN())
		if err != nil {
			t.Log(err)
			break
		}
		held = append(held, c)
	}
	d.awaitUnwritable(n, "connections-full", "new clients are refused")
	d.awaitAlarm(n, "connections-full", "are of role app in database app (application unnamed, from 127.0.0.1)")
	for _, c := range held {
		d.must(c.Close(t.Context()))
	}
	d.awaitWritable()
}

// TestFailingPreload gives each member its own directory of libraries. An agent's restart brings the next scan forward.
func TestFailingPreload(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	d := &drill{Cluster: clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}}), t: t}
	primary, standby := d.Primary(), d.Standbys()[0]
	library, err := os.ReadFile(primary.Exec("postgres", "SELECT setting || '/auto_explain.so' FROM pg_config WHERE name = 'PKGLIBDIR'"))
	d.must(err)
	install := func(n *clustertest.Node, content []byte) {
		d.must(os.WriteFile(filepath.Join(n.Dir(), "new"), content, 0o644))
		d.must(os.Rename(filepath.Join(n.Dir(), "new"), filepath.Join(n.Dir(), "own.so")))
	}
	for _, n := range []*clustertest.Node{primary, standby} {
		n.Exec("postgres", "ALTER SYSTEM SET dynamic_library_path = '$libdir:"+n.Dir()+"'", "SELECT pg_reload_conf()")
	}
	rescan := func() {
		standby.StopAgent()
		standby.Start()
	}
	install(primary, library)
	primary.Exec("postgres", "ALTER DATABASE app SET session_preload_libraries = own")
	d.awaitValue(standby, "SELECT count(*) FROM pg_db_role_setting WHERE 'session_preload_libraries=own' = ANY (setconfig)", "1")
	rescan()
	d.awaitAlarm(standby, "preload-fails", `could not access file "own"`)
	d.awaitNotReady(standby.Name + ": logins fail for database app")
	d.awaitWritable()

	install(standby, library[:len(library)/2])
	rescan()
	d.awaitAlarm(standby, "preload-fails", "own is damaged")
	install(standby, library)
	rescan()
	d.awaitReady()

	primary.Exec("postgres", "ALTER ROLE app SET local_preload_libraries = absent")
	d.awaitUnwritable(primary, "preload-fails", "logins fail for role app")
}

func TestMissingLocaleIsNoDamage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := &drill{Cluster: clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}}), t: t}
	primary, standby := d.Primary(), d.Standbys()[0]
	primary.Exec("postgres", "UPDATE pg_database SET datcollate = 'xx_XX.UTF-8' WHERE datname = 'app'")
	d.awaitUnwritable(primary, "locale-missing", `"xx_XX.UTF-8"`)
	d.awaitAlarm(standby, "locale-missing", "database app")
	if out := primary.Run("pages", "check"); out.Code != 0 {
		t.Errorf("the page check: %s", out)
	}

	primary.Exec("postgres", "UPDATE pg_database SET datcollate = 'C' WHERE datname = 'app'")
	d.awaitWritable()
	d.awaitReady()
}

func TestDamagedLibraryAndMissingDictionary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d, n := startSingle(t)
	library := filepath.Join(n.Dir(), "empty.so")
	d.must(os.WriteFile(library, nil, 0o644))
	n.Exec("app", "CREATE EXTENSION hstore; CREATE EXTENSION unaccent; CREATE TEXT SEARCH DICTIONARY fine (TEMPLATE = simple, STOPWORDS = english)",
		"UPDATE pg_proc SET probin = '"+library+"' WHERE proname = 'hstore_in'; UPDATE pg_ts_dict SET dictinitoption = $$rules = 'absent'$$ WHERE dictname = 'unaccent'")
	d.awaitAlarm(n, "extension-missing", `empty.so is damaged), and text search dictionary "unaccent" in database "app"`)
	d.awaitAlarm(n, "extension-missing", "/tsearch_data/absent.rules is missing). Install")
	d.Await("doubt about writes", func(s api.Status) bool { return s.Writes().Answer == api.Unknown })
	n.Exec("app", "CREATE TABLE public.posts (body text)", "CREATE INDEX ON public.posts USING gin (to_tsvector('german', body))",
		"UPDATE pg_ts_dict SET dictinitoption = $$language = 'german', stopwords = 'absent'$$ WHERE dictname = 'german_stem'")
	d.awaitAlarm(n, "extension-missing", "/tsearch_data/absent.stop is missing")
}
