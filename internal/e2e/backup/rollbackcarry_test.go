package backup

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// wantLogin waits until every member lets a login in as role, or with "" refuses it.
func (c fixture) wantLogin(login, password, role string) {
	c.t.Helper()
	for _, n := range c.Nodes {
		c.Eventually("the login "+login+" on "+n.Name, func() error {
			got := c.psql(fmt.Sprintf("%s user=%s password=%s dbname=postgres", n.AppDSN(), login, password), "SELECT current_user")
			isRefused := strings.Contains(got, "password authentication failed") || strings.Contains(got, "not permitted to log in")
			if role == "" && got == login {
				c.t.Fatalf("%s admits %s with the password %s", n.Name, login, password)
			}
			if got != role && (role != "" || !isRefused) {
				return fmt.Errorf("got %s", got)
			}
			return nil
		})
	}
}

func TestRollbackCarriesLoginsAndSequences(t *testing.T) {
	c := newOrders(t, clustertest.Patient)
	c.fillOrders()
	primary := c.Primary()
	for _, role := range []string{"web", "leaver", "locked", "expired", "rotated"} {
		primary.Exec("postgres", "CREATE ROLE "+role+" LOGIN PASSWORD 'old'")
	}
	primary.Exec(clustertest.AppUser, "SET search_path = public", "CREATE SEQUENCE up", "CREATE SEQUENCE down INCREMENT -1", "CREATE SEQUENCE renamed",
		"CREATE SEQUENCE dropped", "CREATE SEQUENCE small AS smallint", "SELECT nextval('up')", "CREATE SEQUENCE reset INCREMENT -1",
		"CREATE TABLE emptied (id serial)", "CREATE SEQUENCE cycles CYCLE")
	target := c.deleteOrders()
	primary.Exec("postgres", "ALTER ROLE web PASSWORD 'new'", "DROP ROLE leaver", "ALTER ROLE locked NOLOGIN", "ALTER ROLE expired VALID UNTIL '2001-01-01'")
	var rotation struct{ Login, Password string }
	c.must(json.Unmarshal([]byte(primary.MustRun("role", "rotate", "rotated", "--json")), &rotation))
	primary.MustRun("role", "rotate", "rotated", "--finish")
	primary.Exec(clustertest.AppUser, "SET search_path = public", "SELECT setval('up', 41), setval('down', -41), setval('renamed', 41)", `ALTER SEQUENCE renamed RENAME TO "New name"`,
		"SELECT nextval('dropped') FROM generate_series(1, 40)", "DROP SEQUENCE dropped, cycles", "SELECT setval('reset', -41)", "SELECT setval('reset', -2)",
		"INSERT INTO emptied SELECT FROM generate_series(1, 40)", "TRUNCATE emptied RESTART IDENTITY", "ALTER SEQUENCE small AS bigint", "SELECT setval('small', 100000)")
	const notCarried = "[app.public.cycles (dropped since) app.public.small (100000 is beyond its restored bounds)]"
	wantNext := func(want string, sequences ...string) {
		t.Helper()
		query := "SELECT string_agg(nextval('public.' || s)::text, ' ') FROM unnest('{" + strings.Join(sequences, ",") + "}'::text[]) s"
		if got := c.Primary().Exec(clustertest.AppUser, query); got != want {
			t.Errorf("%v give out %s, want %s", sequences, got, want)
		}
	}

	done := c.rollBack(primary, target, "--yes")
	for _, login := range []string{"web", "leaver", "locked", "expired", "rotated"} {
		c.wantLogin(login, "old", "")
	}
	c.wantLogin("web", "new", "web")
	c.wantLogin(rotation.Login, rotation.Password, "rotated")
	wantNext("42 -42 42 1", "up", "down", "renamed", "small")
	wantNext("67 67 -42", "dropped", "emptied_id_seq", "reset") // the WAL is 32 values ahead
	shown := done.Changes
	got := fmt.Sprint(shown.LoginsCarried, shown.LoginsDisabled, shown.RolesRemoved, shown.PasswordsReverted, shown.RightsReverted, shown.SequencesNotCarried, done.NotCarried)
	if want := "[expired locked rotated web rotated_2] [leaver] [] [] [] " + notCarried + " " + notCarried; got != want {
		t.Errorf("the command shows %s, want %s", got, want)
	}
	c.wantOrders(100)
	c.Eventually("the stored passwords to be removed", func() error {
		for _, n := range c.Nodes {
			if exists(filepath.Join(n.StateDir(), "carried.json")) {
				return fmt.Errorf("%s has them", n.Name)
			}
		}
		return nil
	})

	c.Primary().Exec("postgres", "ALTER ROLE web PASSWORD 'newer'")
	c.rollBack(primary, append(strings.Fields(done.UndoCommand)[3:], "--yes")...)
	c.wantLogin("web", "newer", "web")
	wantNext("43 100001", "up", "small")
	c.wantOrders(10)
}

// A transaction that was prepared at the target keeps its locks, which must not keep the cluster closed.
func TestRollbackWithLockedAndOldValues(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{Nodes: []string{"a"}})
	c.fillOrders()
	primary := c.Primary()
	primary.MustRun("config", "set", "max_prepared_transactions=2")
	primary.MustRun("restart")
	c.Primary().Exec("postgres", "CREATE ROLE web LOGIN PASSWORD 'old'", "CREATE ROLE held", "CREATE SEQUENCE public.up", "CREATE SEQUENCE public.held")
	primary.Exec("postgres", "BEGIN", "ALTER ROLE held CREATEDB", "ALTER SEQUENCE public.held RESTART 5", "PREPARE TRANSACTION 'x'")
	target := c.deleteOrders()
	primary.Exec("postgres", "ROLLBACK PREPARED 'x'", "ALTER ROLE held LOGIN", "ALTER ROLE web PASSWORD 'new'", "SELECT setval('public.up', 41), setval('public.held', 41)")

	done := c.rollBack(primary, target, "--yes")
	c.wantText(fmt.Sprint(done.NotCarried), "the role held", "postgres.public.held")
	c.wantLogin("web", "new", "web")
	c.Primary().Exec("postgres", "ROLLBACK PREPARED 'x'")

	c.rollBack(primary, target, "--yes", "--old-values")
	c.wantLogin("web", "old", "web")
	if got := c.Primary().Exec("postgres", "SELECT nextval('public.up')"); got != "1" {
		t.Errorf("with --old-values, the sequence gives out %s", got)
	}
}

// PostgreSQL 15 can replay such a sequence without its row.
func TestRollbackWithANewUnloggedSequence(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{Nodes: []string{"a"}})
	c.fillOrders()
	c.Primary().Exec("postgres", "CREATE UNLOGGED TABLE public.cache (id serial)")
	target := c.deleteOrders()
	c.Primary().Exec("postgres", "INSERT INTO public.cache DEFAULT VALUES")
	done := c.rollBack(c.Primary(), target, "--yes")
	c.wantOrders(100, "degraded")
	if _, err := c.Primary().Query("postgres", "SELECT nextval('public.cache_id_seq')"); err != nil {
		c.wantText(fmt.Sprint(done.NotCarried), "cache_id_seq (it cannot be read)")
	}
}
