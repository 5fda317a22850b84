package databases_test

import (
	"slices"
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
}
