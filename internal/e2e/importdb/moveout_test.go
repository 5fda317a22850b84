package importdb_test

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestMoveOut follows "Move out with logical replication" in docs/reference/import-and-upgrade.md.
func TestMoveOut(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	c.Primary().MustRun("config", "set", "wal_level=logical")
	c.Primary().MustRun("restart", "--rolling")
	old := c.Primary()
	old.Exec("app", "SET ROLE app", "CREATE TABLE t (id serial PRIMARY KEY)", "INSERT INTO t DEFAULT VALUES", "SELECT lo_from_bytea(7, 'large')")
	old.Exec("app", "CREATE ROLE mover LOGIN REPLICATION BYPASSRLS IN ROLE app PASSWORD 'test-only'", "CREATE PUBLICATION move FOR ALL TABLES")

	server := startSource(t, c.BinDir)
	server.admin("postgres", "CREATE ROLE app", "CREATE DATABASE app OWNER app")
	pipe := func(flags ...string) {
		t.Helper()
		dump, err := exec.Command(filepath.Join(c.BinDir, "pg_dump"), append(flags, old.SuperuserDSN("app"))...).Output()
		must(t, err)
		psql := exec.Command(filepath.Join(c.BinDir, "psql"), "-v", "ON_ERROR_STOP=1", server.adminDSN("app"))
		psql.Stdin = strings.NewReader(string(dump))
		if out, err := psql.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	await := func(dsn, condition string) {
		t.Helper()
		c.Eventually(condition, func() error {
			if got := mustQuery(t, dsn, "SELECT "+condition); got != "t" {
				return fmt.Errorf("it is %q", got)
			}
			return nil
		})
	}
	pipe("--schema-only", "--no-publications")
	dsn := strings.TrimSpace(old.MustRun("dsn", "--for", "libpq", "--user", "mover", "--database", "app")) + "&password=test-only"
	server.admin("app", "CREATE SUBSCRIPTION move CONNECTION $$"+dsn+"$$ PUBLICATION move")
	await(server.adminDSN("app"), "bool_and(srsubstate = 'r') FROM pg_subscription_rel")
	end := old.Exec("app", "INSERT INTO t DEFAULT VALUES", "SELECT pg_current_wal_lsn()")
	await(old.SuperuserDSN("app"), "confirmed_flush_lsn >= '"+end+"' FROM pg_replication_slots WHERE slot_name = 'move'")
	pipe("--data-only", "--blobs", "--table", "t_id_seq")
	got := server.admin("app", "DROP SUBSCRIPTION move", "INSERT INTO t DEFAULT VALUES", "SELECT concat(array_agg(id ORDER BY id), convert_from(lo_get(7), 'UTF8')) FROM t")
	if got != "{1,2,3}large" {
		t.Errorf("the new server has %s", got)
	}
}
