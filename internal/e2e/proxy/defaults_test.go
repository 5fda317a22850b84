package proxy

import (
	"fmt"
	"net"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// startPoolOfOne returns a pool in which each change of clients resets the only backend, and the direct address.
func startPoolOfOne(t *testing.T) (c *clustertest.Cluster, pooled, direct string) {
	testenv.SkipUnlessLong(t)
	c = clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "1", "--hold-timeout", "8s")
	return c, p.Listen, net.JoinHostPort(c.Nodes[0].Host, fmt.Sprint(c.Port))
}

func lastingSettings(t *testing.T, conn *pgconn.PgConn) (values string) {
	values = mustQuery(t, conn, "SELECT length('é') || current_setting('search_path')")
	for _, name := range []string{"client_encoding", "DateStyle", "IntervalStyle", "TimeZone", "standard_conforming_strings", "application_name", "default_transaction_read_only"} {
		values += fmt.Sprintf(" %s=%s/%s", name, mustQuery(t, conn, "SHOW "+name), conn.ParameterStatus(name))
	}
	return values
}

func TestPooledSessionsKeepTheirDefaults(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, pooled, direct := startPoolOfOne(t)
	n := c.Nodes[0]
	var sessions [][2]*pgconn.PgConn
	compare := func(sql string) {
		t.Helper()
		for i, pair := range sessions {
			mustQuery(t, pair[0], sql)
			mustQuery(t, pair[1], sql)
			if want, got := lastingSettings(t, pair[0]), lastingSettings(t, pair[1]); got != want {
				t.Fatalf("session %d after %s\ndirect: %s\npooled: %s", i, sql, want, got)
			}
		}
	}
	open := func() { // once the change has reached new logins
		c.Eventually("equal logins", func() error {
			pair := [2]*pgconn.PgConn{mustConnect(t, direct, ""), mustConnect(t, pooled, "")}
			if want, got := lastingSettings(t, pair[0]), lastingSettings(t, pair[1]); got != want {
				_, _ = pair[0].Close(t.Context()), pair[1].Close(t.Context())
				return fmt.Errorf("direct: %s\npooled: %s", want, got)
			}
			sessions = append(sessions, pair)
			return nil
		})
	}
	open()
	n.Exec("postgres", "ALTER SYSTEM SET default_transaction_read_only = on", "SELECT pg_reload_conf()")
	for _, want := range []string{"on", "off"} { // a reload does reach open sessions
		c.Eventually("the reload", func() error {
			if got := mustQuery(t, sessions[0][1], "SHOW default_transaction_read_only"); got != want {
				return fmt.Errorf("read-only is %s", got)
			}
			return nil
		})
		n.Exec("postgres", "ALTER SYSTEM RESET default_transaction_read_only", "SELECT pg_reload_conf()")
	}
	for _, changes := range [][]string{
		{"ALTER ROLE app SET client_encoding = latin1", "ALTER ROLE app SET datestyle = 'sql,dmy'", "ALTER DATABASE app SET timezone = 'Asia/Tokyo'",
			"ALTER ROLE app IN DATABASE app SET intervalstyle = iso_8601", "ALTER ROLE ALL SET standard_conforming_strings = off",
			"ALTER ROLE app SET application_name = job", `ALTER ROLE app SET search_path = "a b", public`, "ALTER ROLE app SET default_transaction_read_only = on"},
		{"ALTER ROLE app RESET ALL", "ALTER DATABASE app RESET ALL", "ALTER ROLE app IN DATABASE app RESET ALL", "ALTER ROLE ALL RESET ALL"},
	} {
		compare("SET timezone = 'Europe/Rome'")
		n.Exec("postgres", changes...)
		open()
		for _, sql := range []string{"SELECT 1", "RESET timezone", "SET datestyle = german", "RESET ALL", "DISCARD ALL"} {
			compare(sql)
		}
	}
}
