package ops

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// changeApps runs a command on databases or roles.
func changeApps(t *testing.T, n *clustertest.Node, args ...string) (a admin.Access) {
	t.Helper()
	r := n.Run(append(args, "--json")...)
	if err := json.Unmarshal([]byte(r.Stdout), &a); err != nil || r.Code != 0 {
		t.Fatalf("%q: %s", args, r)
	}
	return a
}

// logIn uses the printed connection string, or a proxy's address.
func logIn(ctx context.Context, a admin.Access, proxy string) (*pgx.Conn, error) {
	dsn := a.DSN
	if proxy != "" {
		dsn = (&url.URL{Scheme: "postgres", User: url.User(a.Login), Host: proxy, Path: a.Database, RawQuery: "sslmode=require"}).String()
	}
	if dsn == "" { // pgx would try this machine's default server
		return nil, errors.New("no connection string was printed")
	}
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	cfg.Password = a.Password
	clear(cfg.RuntimeParams) // libpq's keepalives
	return pgx.ConnectConfig(ctx, cfg)
}

func queryAs(ctx context.Context, a admin.Access, proxy string, statements ...string) (value string, err error) {
	c, err := logIn(ctx, a, proxy)
	if err != nil {
		return "", err
	}
	defer func() { _ = c.Close(ctx) }()
	for _, sql := range statements {
		if value, err = apps.Run(ctx, c, sql); err != nil {
			return "", err
		}
	}
	return value, nil
}

// TestDatabasesAndRoles runs each command on a standby, and rotates a password across a failover.
func TestDatabasesAndRoles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	ctx, member := t.Context(), c.Standbys()[0]
	want := func(a admin.Access, proxy, want string, statements ...string) {
		t.Helper()
		if got, err := queryAs(ctx, a, proxy, statements...); err != nil || got != want {
			t.Fatalf("%q as %s through %q: %q, %v; want %q", statements, a.Login, proxy, got, err, want)
		}
	}
	refused := func(text string, args ...string) {
		t.Helper()
		if r := member.Run(args...); r.Code != 4 || !strings.Contains(r.Stdout+r.Stderr, text) {
			t.Fatalf("%q: %s; want a refusal with %q", args, r, text)
		}
	}
	pool := c.StartProxy(c.IssueProxy("web", "--role", "My Shop"), "--pool").Listen
	shop := changeApps(t, member, "database", "create", "My Shop")
	want(shop, pool, "", "CREATE TABLE orders (id serial)", "CREATE DATABASE own")
	if again := changeApps(t, member, "database", "create", "My Shop"); again.Changed || again.Password != "" || again.DSN != shop.DSN {
		t.Errorf("the second run: %+v", again)
	}
	want(admin.Access{DSN: shop.ProxyDSN, Password: shop.Password}, "", "My Shop", "SELECT current_user")
	text := member.MustRun("database", "create", "My Shop")
	for _, form := range []string{"libpq", "node"} {
		if s := member.MustRun("dsn", "--proxy", "--for", form, "--user", "My Shop"); !strings.Contains(text, s) {
			t.Errorf("want %s in:\n%s", s, text)
		}
	}
	if text := member.MustRun("database", "create", "app"); strings.Contains(text, pool) || !strings.Contains(text, "not for node-postgres") {
		t.Errorf("for a role that the pool does not admit:\n%s", text)
	}
	c.Eventually("the application's own database to be private", func() error {
		if c.Primary().Exec("postgres", "SELECT has_database_privilege('app', 'own', 'CONNECT')") != "f" {
			return errors.New("another application may connect")
		}
		return nil
	})
	reports := changeApps(t, member, "role", "create", "reports", "--database", "My Shop", "--read-only")

	held, err := logIn(ctx, shop, pool)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = held.Close(ctx) }()
	next := changeApps(t, member, "role", "rotate", "My Shop")
	for i, proxy := range []string{pool, ""} {
		want(next, proxy, "My Shop", "SELECT 1", "DISCARD ALL", fmt.Sprintf("CREATE TABLE t%d ()", i), fmt.Sprintf("SELECT tableowner FROM pg_tables WHERE tablename = 't%d'", i))
		want(shop, proxy, "0", fmt.Sprintf("SELECT count(*) FROM t%d", i))
	}
	want(reports, "", "0", "SELECT count(*) FROM t0")
	wantDSN := func(user, login string) {
		t.Helper()
		got, err := pgx.ParseConfig(strings.TrimSpace(member.MustRun("dsn", "--for", "pgx", "--user", user)))
		if err != nil {
			t.Fatal(err)
		}
		if got.User != login || got.Database != "My Shop" {
			t.Errorf("dsn --user %s names %s in %s, want %s", user, got.User, got.Database, login)
		}
	}
	wantDSN(shop.Login, shop.Login)
	wantDSN(next.Login, next.Login)
	changeApps(t, member, "role", "rotate", "My Shop", "--finish")
	wantDSN(shop.Login, next.Login)
	if err := held.Ping(ctx); err == nil {
		t.Error("a session of the old login is still open")
	}
	for _, proxy := range []string{pool, ""} {
		if _, err := queryAs(ctx, shop, proxy); err == nil {
			t.Errorf("the old login works through %q", proxy)
		}
	}

	last, old := changeApps(t, member, "role", "rotate", "My Shop"), c.Primary()
	old.Kill()
	c.Await("a new primary", func(s api.Status) bool { return s.Known && s.Primary != "" && s.Primary != old.Name })
	old.Start()
	c.AwaitHealthy()
	refused("--finish", "role", "rotate", "My Shop")
	want(next, pool, "My Shop", "SELECT current_user")
	changeApps(t, member, "role", "rotate", "My Shop", "--finish")
	want(last, pool, "My Shop", "SELECT current_user")
	wantDSN(next.Login, last.Login)

	member.MustRun("config", "set", "--hba", "hostssl app app 10.1.0.0/16 scram-sha-256")
	refused("+ROLE", "role", "rotate", "app")
	member.MustRun("config", "set", "--hba", "hostssl app +app 10.1.0.0/16 scram-sha-256")
	member.MustRun("config", "unset", "--hba", "hostssl app app 10.1.0.0/16 scram-sha-256")
	want(changeApps(t, member, "role", "rotate", "app"), "", "app", "SELECT current_user")

	var roles []apps.Role
	if err := json.Unmarshal([]byte(member.MustRun("role", "list", "--json")), &roles); err != nil || len(roles) != 3 {
		t.Errorf("the roles: %+v, %v", roles, err)
	}
	t.Log("\n", member.MustRun("role", "list"), member.MustRun("database", "list"), member.MustRun("database", "create", "blog"), member.MustRun("role", "rotate", "blog"))
	refused("deletes the database My Shop", "database", "drop", "My Shop")
	refused("owns", "role", "drop", "My Shop", "--yes")
	for _, args := range [][]string{{"role", "reports"}, {"database", "own"}, {"database", "My Shop"}, {"role", "My Shop"}} {
		if !changeApps(t, member, args[0], "drop", args[1], "--yes").Changed {
			t.Errorf("%q was not dropped", args)
		}
	}
	for _, n := range c.Nodes {
		if text, _ := os.ReadFile(n.LogFile()); strings.Contains(string(text), "SCRAM-SHA-256$") || strings.Contains(string(text), shop.Password) {
			t.Errorf("the log of %s has a secret", n.Name)
		}
	}
}
