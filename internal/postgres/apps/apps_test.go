package apps_test

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// odd has 63 bytes, and ends in a character of two.
var odd = `O'Brien's "Shop" $$;\ %I=` + strings.Repeat("é", 19)

const sortSQL = `SELECT string_agg(n, ' ' ORDER BY n) FROM unnest('{Zoe,adam,Bob,Äke}'::text[]) n`

type fixture struct {
	apps.Server
	t      *testing.T
	pg     *pgtest.Server
	major  int
	locale string // "C" where the default is not installed
}

func start(t *testing.T, bin string, withLocale bool) *fixture {
	f := &fixture{t: t, pg: pgtest.New(t, bin)}
	f.pg.InitFromTemplate("-E", "UTF8", "--locale=C", "--lc-ctype="+postgres.CType)
	if withLocale { // the C library's, which takes a second
		if exec.Command("localedef", "-i", "en_US", "-f", "UTF-8", f.pg.Socket+"/en_US.UTF-8").Run() == nil {
			f.pg.Env = append(f.pg.Env, "LOCPATH="+f.pg.Socket)
		}
	}
	f.pg.Start("fsync=off", "shared_buffers=16MB", "log_statement=all")
	f.SQL = func(ctx context.Context, database, statements string) (string, error) {
		return f.run(ctx, f.pg.User, database, apps.SessionSettings(0), statements)
	}
	f.EndSessions = func(context.Context, string) error { return nil }
	_, _ = fmt.Sscan(f.as(f.pg.User, "postgres", "SELECT current_setting('server_version_num')::int / 10000"), &f.major)
	if f.major < 15 && f.TryLocale(t.Context(), apps.LibcLocale(apps.DefaultLocale)) != nil {
		f.locale = "C"
	}
	return f
}

func (f *fixture) run(ctx context.Context, role, database string, settings pgsession.Settings, statements string) (string, error) {
	cfg, err := pgsession.Local(fmt.Sprintf("%s/.s.PGSQL.%d", f.pg.Socket, f.pg.Port), role, database, settings)
	if err != nil {
		return "", err
	}
	connect := pgx.ConnectConfig
	if settings != nil {
		connect = func(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) { return pgsession.Open(ctx, cfg) }
	}
	c, err := connect(ctx, cfg)
	if err != nil {
		return "", err
	}
	defer func() { _ = c.Close(ctx) }()
	return apps.Run(ctx, c, statements)
}

func (f *fixture) as(role, database, statements string) string {
	f.t.Helper()
	value, err := f.run(f.t.Context(), role, database, nil, statements)
	if err != nil {
		f.t.Fatalf("%s as %s: %v", statements, role, err)
	}
	return value
}

func (f *fixture) want(role, database, statements, want string) {
	f.t.Helper()
	if got := f.as(role, database, statements); got != want {
		f.t.Errorf("%s as %s: %q, want %q", statements, role, got, want)
	}
}

func (f *fixture) denied(role, database, statements, text string) {
	f.t.Helper()
	if _, err := f.run(f.t.Context(), role, database, nil, statements); err == nil || !strings.Contains(err.Error(), text) {
		f.t.Errorf("%s as %s: %v, want %q", statements, role, err, text)
	}
}

func (f *fixture) must(r apps.Result, err error) apps.Result {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
	return r
}

func (f *fixture) refused(_ apps.Result, err error) {
	f.t.Helper()
	if _, ok := errors.AsType[apps.Refusal](err); !ok {
		f.t.Errorf("%v, want a refusal", err)
	}
}

func (f *fixture) verifier() string {
	verifier, err := postgres.SCRAMVerifier("test-only", "")
	f.must(apps.Result{}, err)
	return verifier
}

func (f *fixture) create(name string) apps.Result {
	f.t.Helper()
	return f.must(f.CreateDatabase(f.t.Context(), apps.NewDatabase{Name: name, Verifier: f.verifier(), Locale: f.locale}))
}

func (f *fixture) catalog() apps.Catalog {
	f.t.Helper()
	c, err := f.Read(f.t.Context(), true)
	f.must(apps.Result{}, err)
	return c
}

func TestApps(t *testing.T) { check(t, pgtest.BinDir(t), false) }

func TestAppsOnOtherMajors(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, major := range []int{13, 17, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) { check(t, testenv.PinnedPostgres(t, major), major < 15) })
	}
}

func check(t *testing.T, bin string, withLocale bool) {
	f := start(t, bin, withLocale)
	t.Logf("PostgreSQL %d, locale %q", f.major, f.locale)
	f.checkDatabases()
	f.checkInterruptions()
	f.checkReader()
	f.checkRotation()
	f.checkDrop()
	if strings.Contains(f.pg.Log(), "SCRAM-SHA-256$") {
		t.Error("the server's log has a verifier")
	}
}

func (f *fixture) checkDatabases() {
	ctx, admin := f.t.Context(), f.pg.User
	if r := f.create(odd); !r.Changed || !r.PasswordSet || r.Login != odd {
		f.t.Errorf("the first run: %+v", r)
	}
	if r := f.create(odd); r.Changed || r.PasswordSet || r.Login != odd {
		f.t.Errorf("the second run: %+v", r)
	}
	f.as(admin, "postgres", "CREATE DATABASE imported")
	f.as(admin, "postgres", "REVOKE ALL ON DATABASE imported FROM PUBLIC")
	if err := f.AddExtensions(ctx, "", []string{"absent", "pgrowlocks"}); err == nil || !strings.Contains(err.Error(), "absent") {
		f.t.Errorf("a missing extension: %v", err)
	}
	f.create("blog")
	f.as("blog", "postgres", "CREATE DATABASE test_blog")
	f.as("blog", "postgres", "GRANT ALL ON DATABASE test_blog TO blog") // before the agent has seen it
	f.as(admin, "postgres", "CREATE ROLE manual LOGIN PASSWORD 'x' CONNECTION LIMIT 7")
	f.as(admin, "postgres", "CREATE DATABASE manual OWNER manual")
	closeDatabases := func() {
		f.as(admin, "postgres", f.as(admin, "postgres", "SELECT coalesce(string_agg(fix, ';'), '') FROM ("+apps.CloseSQL+") x"))
	}
	closeDatabases()
	for database, owner := range map[string]string{odd: odd, "blog": "blog", "test_blog": "blog"} {
		f.denied("manual", database, "SELECT", "permission denied for database")
		f.as(owner, database, "CREATE EXTENSION IF NOT EXISTS pgrowlocks; CREATE TABLE t AS SELECT 1 AS n")
		if f.locale == "" {
			f.want(owner, database, sortSQL, "adam Äke Bob Zoe")
		}
	}
	for _, database := range []string{odd, "blog", "test_blog", "imported"} { // an owner could not restore it
		f.want(admin, database, "SELECT obj_description(oid, 'pg_extension') IS NULL FROM pg_extension WHERE extname = 'pgrowlocks'", "t")
	}
	f.denied("blog", "blog", "CREATE EXTENSION pageinspect", "permission denied")

	// A reset of the schema drops the extension, which the owner may not create.
	f.create("reset")
	f.as(admin, "reset", "ALTER SCHEMA public OWNER TO reset") // as from version 15 on
	for _, reset := range []string{"DROP SCHEMA public CASCADE; CREATE SCHEMA public", "DROP SCHEMA public CASCADE"} {
		f.as("reset", "reset", reset)
		if r := f.create("reset"); !r.Changed || r.PasswordSet || !slices.Equal(r.Extensions, []string{"pgrowlocks"}) {
			f.t.Errorf("after %s: %+v", reset, r)
		}
		f.as("reset", "reset", "CREATE EXTENSION IF NOT EXISTS pgrowlocks; CREATE TABLE public.t ()")
	}

	// What a DBA has chosen stays.
	f.as(admin, "test_blog", "GRANT CONNECT ON DATABASE test_blog TO PUBLIC; DROP EXTENSION pgrowlocks")
	closeDatabases()
	f.must(apps.Result{}, f.AddExtensions(ctx, "", []string{"pgrowlocks"}))
	f.want("manual", "test_blog", "SELECT count(*) FROM pg_extension", "1")
	f.as("blog", "manual", "SELECT")

	f.must(f.CreateDatabase(ctx, apps.NewDatabase{Name: "plain", Owner: "blog", Locale: "C"}))
	f.want("blog", "plain", sortSQL, "Bob Zoe adam Äke")
	if f.major >= 15 {
		for range 2 {
			f.must(f.CreateDatabase(ctx, apps.NewDatabase{Name: "swedish", Owner: "blog", Locale: "sv_SE.UTF-8"}))
		}
		f.want("blog", "swedish", sortSQL, "adam Bob Zoe Äke")
	}
	for _, d := range []apps.NewDatabase{{Name: odd + "x"}, {Name: "postgres"}, {Name: "plain", Locale: "de-DE"}, {Name: "plain", Owner: "manual"},
		{Name: "x", Locale: "xx-XX"}, {Name: "x", Locale: "de'"}, {Name: "x", Owner: "pg_x"}} {
		d.Verifier = f.verifier()
		f.refused(f.CreateDatabase(ctx, d))
	}
}

// checkInterruptions fails every statement from the nth on, for each n.
func (f *fixture) checkInterruptions() {
	whole := f.SQL
	defer func() { f.SQL = whole }()
	for n := 0; ; n++ {
		left := n
		f.SQL = func(ctx context.Context, database, statements string) (string, error) {
			left--
			if left < 0 {
				return "", context.Canceled
			}
			return whole(ctx, database, statements)
		}
		r, err := f.CreateDatabase(f.t.Context(), apps.NewDatabase{Name: "cut", Verifier: f.verifier(), Locale: f.locale})
		if err == nil {
			if !r.PasswordSet {
				f.t.Errorf("an interrupted run has left the role: %+v", r)
			}
			break
		} else if !errors.Is(err, context.Canceled) && left >= 0 {
			f.t.Fatal(err)
		}
	}
	f.want("cut", "cut", "SELECT concat(count(*), (SELECT count(*) FROM pg_database WHERE datname ~ '^holdfast')) FROM pg_extension", "20")
}

func (f *fixture) checkReader() {
	ctx := f.t.Context()
	reader := apps.NewRole{Name: "re'ports", Database: odd, ReadOnly: true, Verifier: f.verifier()}
	for _, changed := range []bool{true, false} {
		if r := f.must(f.CreateRole(ctx, reader)); r.Changed != changed || r.Database != odd || len(r.Warnings) > 0 {
			f.t.Errorf("the reader: %+v", r)
		}
	}
	f.as(odd, odd, "ALTER ROLE CURRENT_USER SET statement_timeout = '77s'")
	f.must(f.CreateRole(ctx, apps.NewRole{Name: "worker", Database: odd, Verifier: f.verifier()}))
	f.want("worker", odd, "SHOW statement_timeout", "77s")
	f.as("worker", odd, "CREATE SCHEMA later; CREATE TABLE later.t (n serial); INSERT INTO later.t DEFAULT VALUES; CREATE TABLE u ()")
	f.want(reader.Name, odd, "SELECT count(*) FROM (TABLE t UNION ALL TABLE later.t) x", "2")
	for _, write := range []string{"DELETE FROM t", "CREATE TABLE public.x ()", "SELECT nextval('later.t_n_seq')"} {
		f.denied(reader.Name, odd, write, "permission denied")
	}
	f.denied(reader.Name, "blog", "SELECT", "permission denied")
	f.denied(reader.Name, "test_blog", "TABLE t", "permission denied")
	f.as("blog", "blog", "CREATE FUNCTION public.wipe() RETURNS void SECURITY DEFINER LANGUAGE sql AS 'DELETE FROM t'")
	reader.Database = "blog"
	if r := f.must(f.CreateRole(ctx, reader)); !r.Changed || r.PasswordSet || len(r.Warnings) != 1 || !strings.Contains(r.Warnings[0], "wipe()") {
		f.t.Errorf("the reader of a second database: %+v", r)
	}
	f.want(reader.Name, "blog", "CREATE TEMP TABLE kept AS TABLE t; TABLE kept", "1")
	f.refused(f.CreateRole(ctx, apps.NewRole{Name: "worker", Database: odd, ReadOnly: true}))
	f.refused(f.CreateRole(ctx, apps.NewRole{Name: "worker", Database: "blog"}))
	f.refused(f.CreateRole(ctx, apps.NewRole{Name: "x", Database: "absent"}))
}

func (f *fixture) checkRotation() {
	ctx := f.t.Context()
	f.as(f.pg.User, "postgres", `ALTER ROLE manual SET search_path = "a b", public; ALTER ROLE manual IN DATABASE manual SET work_mem = '7MB'; CREATE ROLE manual_2`)
	for _, c := range []struct{ role, database, actsAs string }{{odd, odd, odd}, {"manual", "manual", "manual"}, {"worker", odd, odd}, {"re'ports", odd, "re'ports"}} {
		old := c.role
		for range 3 {
			r := f.must(f.Rotate(ctx, c.role, f.verifier()))
			f.refused(f.Rotate(ctx, c.role, f.verifier()))
			if listed, _ := f.catalog().ExistingRole(c.role); r.OldLogin != old || listed.Login != r.Login || listed.OldLogin != old || !listed.HasPassword {
				f.t.Errorf("after a rotation from %s: %+v, %+v", old, r, listed)
			}
			f.want(old, c.database, "SELECT current_user", c.actsAs)
			f.want(r.Login, c.database, "RESET ROLE; SELECT current_user", c.actsAs)
			for range 2 {
				f.must(f.EndLogin(ctx, c.role, false))
			}
			f.denied(old, c.database, "SELECT", "not permitted to log in")
			old = r.Login
		}
		cancelled := f.must(f.Rotate(ctx, c.role, f.verifier())).Login
		f.must(f.EndLogin(ctx, c.role, true))
		f.must(f.EndLogin(ctx, c.role, false))
		f.denied(cancelled, c.database, "SELECT", "not permitted to log in")
		f.as(old, c.database, "SELECT")
		f.refused(f.Rotate(ctx, old, f.verifier()))
	}
	f.want("manual_3", "manual", "SELECT concat_ws(' ', current_setting('search_path'), current_setting('work_mem'), rolconnlimit) FROM pg_roles WHERE rolname = session_user", `"a b", public 7MB 7`)
	var names []string
	for _, r := range f.catalog().Roles {
		names = append(names, r.Name)
	}
	if want := []string{odd, "blog", "cut", "manual", "manual_2", "re'ports", "reset", "worker"}; !slices.Equal(names, want) {
		f.t.Errorf("the roles are %q, want %q", names, want)
	}
}

func (f *fixture) checkDrop() {
	ctx := f.t.Context()
	for _, role := range []string{odd, "blog", f.pg.User} {
		f.refused(f.DropRole(ctx, role))
	}
	f.as("blog", "blog", "TABLE t")
	f.must(f.DropRole(ctx, "re'ports"))
	f.must(f.DropRole(ctx, "worker"))
	d, _ := f.catalog().Database(odd)
	f.want(f.pg.User, odd, "SELECT count(*) FROM later.t", "1")
	f.refused(f.DropDatabase(ctx, odd, d.OID+1))
	for _, changed := range []bool{true, false} {
		if f.must(f.DropDatabase(ctx, odd, d.OID)).Changed != changed || f.must(f.DropRole(ctx, odd)).Changed != changed {
			f.t.Errorf("a drop did not report changed = %v", changed)
		}
	}
	f.want("blog", "blog", "SELECT count(*) FROM pg_roles WHERE rolname ~ '^(O|re.ports|worker)'", "0")
}
