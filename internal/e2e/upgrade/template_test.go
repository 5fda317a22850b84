package upgrade

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestTemplateKeepsItsLocale upgrades clusters whose template1 sorts differently from template0.
func TestTemplateKeepsItsLocale(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Run("ICU", func(t *testing.T) {
		c := start(t, clustertest.Options{Nodes: []string{"a"}}, false)
		a := c.Primary()
		a.MustRun("database", "create", "shop")
		a.MustRun("role", "rotate", "shop")
		a.Exec("shop", "CREATE TABLE public.names (name text PRIMARY KEY); INSERT INTO public.names VALUES ('Bob'), ('adam')")
		c.expect(a, 0, c.args("--yes"))
		a.Exec("postgres", "CREATE DATABASE later")
		for _, database := range []string{"shop", "later"} {
			if a.Exec(database, "SELECT 'adam' < 'Bob'") != "t" {
				t.Errorf("%s sorts by code point", database)
			}
		}
		c.expect(a, 0, []string{"role", "rotate", "shop", "--finish"}, "Clients log in as shop_2")
	})
	t.Run("libc", func(t *testing.T) {
		c := start(t, clustertest.Options{Nodes: []string{"a"}, BinDir: testenv.PinnedPostgres(t, 13)}, false)
		c.bin = testenv.PinnedPostgres(t, 15)
		a := c.Primary()
		a.Exec("postgres", "UPDATE pg_database SET datcollate = datctype WHERE datname = 'template1'") // every host has C.UTF-8
		c.expect(a, 0, c.args("--yes"))
		if got := a.Exec("postgres", "SELECT datcollate FROM pg_database WHERE datname = 'template1'"); got != "C.UTF-8" {
			t.Errorf("template1 has the locale %s", got)
		}
	})
}
