package compare

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

func TestBaselineDoesNotHideRights(t *testing.T) {
	s := pgtest.Start(t)
	s.Exec("CREATE ROLE reader", "CREATE DATABASE source", "CREATE DATABASE target")
	open := func(database, sql string) (*pgx.Conn, catalog.Schema) {
		config, err := pgx.ParseConfig(s.DSN())
		if err != nil {
			t.Fatal(err)
		}
		config.Database = database
		c, err := pgx.ConnectConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { pgsql.Close(c) })
		if _, err := c.Exec(t.Context(), "CREATE TABLE granted (); CREATE TABLE owned ();"+sql); err != nil {
			t.Fatal(err)
		}
		objects, err := catalog.ReadSchema(t.Context(), c, "")
		if err != nil {
			t.Fatal(err)
		}
		return c, objects
	}
	source, before := open("source", "CREATE VIEW printed AS SELECT 1 AS n; GRANT SELECT ON granted TO reader; ALTER TABLE owned OWNER TO reader")
	target, restored := open("target", "CREATE VIEW printed AS SELECT 1 + 0 AS n")
	notes, err := RightsNotes(t.Context(), catalog.NewBaseline(before, before, restored), connect.Pair{Source: source, Target: target}, "")
	if err != nil || len(notes) != 1 || !strings.HasSuffix(notes[0], ": table public.granted, table public.owned.") {
		t.Errorf("got %q, %v", notes, err)
	}
}
