package databases_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
)

func TestAppAndUnloggedTables(t *testing.T) {
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	db := databases.New(p.All["a"].Env, p.All["a"].Sessions)
	var verifiers []string
	for _, password := range []string{"first", "first", "second"} {
		if err := db.EnsureApp(t.Context(), databases.App{User: "app", Password: password, Database: "shop"}); err != nil {
			t.Fatal(err)
		}
		verifiers = append(verifiers, p.Query("a", "SELECT rolpassword FROM pg_authid r JOIN pg_database ON datdba = r.oid WHERE datname = 'shop'"))
	}
	if verifiers[0] != verifiers[1] || verifiers[1] == verifiers[2] {
		t.Error("want a new verifier exactly when the password changes")
	}

	p.Exec("a", "CREATE UNLOGGED TABLE public.empty (n int); CREATE UNLOGGED TABLE public.filled AS SELECT 1 AS n")
	if got, err := db.UnloggedTables(t.Context()); err != nil || !slices.Equal(got, []string{"postgres.public.filled"}) {
		t.Errorf("unlogged tables with rows: %v, %v", got, err)
	}
	for setting, want := range map[string][]string{"": {"postgres.public.filled"}, "shop.*": {"postgres.public.filled"}, "shop.*, postgres.public.fil*": nil} {
		p.Exec("a", "ALTER DATABASE postgres SET "+databases.DisposableSetting+" = '"+setting+"'")
		if got, err := db.ValuedUnloggedTables(t.Context()); err != nil || !slices.Equal(got, want) {
			t.Errorf("with %q as disposable: %v, %v", setting, got, err)
		}
	}
}

func TestInitSQL(t *testing.T) {
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	db := databases.New(p.All["a"].Env, p.All["a"].Sessions)
	app := databases.App{User: "app", Password: "x", Database: "postgres", InitSQL: []databases.Statement{
		{SQL: "CREATE TABLE runs (n int); INSERT INTO runs VALUES (1) -- ünïcode"},
		{SQL: "CREATE DATABASE reports OWNER app"},
		{Database: "reports", SQL: "SET ROLE app; CREATE SCHEMA s"},
		{SQL: "INSERT INTO runs VALUES (2); SELECT no_such_function()"},
	}}
	for range 2 {
		if err := db.EnsureApp(t.Context(), app); !errors.Is(err, databases.ErrInitSQL) || !strings.Contains(err.Error(), "item 4") {
			t.Fatalf("a wrong statement: %v", err)
		}
	}
	app.InitSQL[3].SQL = "INSERT INTO runs VALUES (2)"
	for _, user := range []string{"app", "app", "renamed"} {
		app.User = user
		if err := db.EnsureApp(t.Context(), app); err != nil {
			t.Fatal(err)
		}
		app.InitSQL = append(app.InitSQL, databases.Statement{SQL: "INSERT INTO runs VALUES (3)"}) // too late
	}
	if got := p.Query("a", "SELECT string_agg(n::text, ' ' ORDER BY n) FROM public.runs"); got != "1 2" {
		t.Errorf("the statements have written %q, want each once", got)
	}
}
