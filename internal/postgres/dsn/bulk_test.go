package dsn

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestOnlyFastFailoverLimitsStatements(t *testing.T) {
	for _, form := range Forms() {
		for _, fast := range []bool{false, true} {
			s, err := String(form, Options{Hosts: three, FastFailover: fast})
			limited := strings.Contains(s, "tcp_user_timeout") || strings.Contains(s, "socketTimeout")
			if (err != nil) != (form == Node) || limited != (fast && form != PGX && form != Asyncpg && form != Node) {
				t.Errorf("%s, fast failover %v: %v\n%s", form, fast, err, s)
			}
		}
	}
}

// TestStalledCopy has each driver send 30 MB while the server reads nothing for longer than
// any timeout in the strings.
func TestStalledCopy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	port := strconv.Itoa(testenv.Port(t))
	server := pgtest.Start(t, "listen_addresses=127.0.0.1", "port="+port, "fsync=off")
	dsn := func(form Form, fast bool) string {
		s, err := String(form, Options{Hosts: []Host{{Address: "127.0.0.1:" + port}}, User: server.User, Database: "postgres", SSLMode: "prefer", FastFailover: fast})
		if err != nil {
			t.Error(err)
		}
		return s
	}
	dir := t.TempDir()
	rows, dump := filepath.Join(dir, "rows"), filepath.Join(dir, "dump")
	run(t, "psql", "-X", dsn(Libpq, false), "-c", "CREATE TABLE t AS SELECT repeat('x', 1000) FROM generate_series(1, 30000)", "-c", `\copy t TO `+rows,
		"-c", "CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(33); RETURN NULL; END'",
		"-c", "CREATE TRIGGER stall BEFORE INSERT ON t EXECUTE FUNCTION stall()")
	tool := func(name string) string { return server.Command(t.Context(), name).Path }
	run(t, tool("pg_dump"), "-Fc", "-a", "-f", dump, dsn(Libpq, false))

	const copyIn = "COPY t FROM STDIN"
	const copyExpert = ".cursor().copy_expert('" + copyIn + "', open(sys.argv[1]))"
	var all sync.WaitGroup
	for name, load := range map[string]func(t *testing.T){
		"psql":       func(t *testing.T) { run(t, "psql", "-X", dsn(Libpq, false), "-c", `\copy t FROM `+rows) },
		"pg_restore": func(t *testing.T) { run(t, tool("pg_restore"), "-e", "-d", dsn(Libpq, false), dump) },
		"psql with fast failover fails": func(t *testing.T) {
			began := time.Now()
			if exec.CommandContext(t.Context(), "psql", "-X", dsn(Libpq, true), "-c", `\copy t FROM `+rows).Run() == nil {
				t.Skip("this kernel does not apply tcp_user_timeout to a closed window")
			}
			t.Log("failed after", time.Since(began))
		},
		"psycopg": func(t *testing.T) {
			run(t, python(t, "psycopg"), "-c", "import psycopg,sys\nwith psycopg.connect(sys.argv[2]).cursor().copy('"+copyIn+"') as c: c.write(open(sys.argv[1]).read())", rows, dsn(Psycopg, false))
		},
		"psycopg2": func(t *testing.T) {
			run(t, python(t, "psycopg2"), "-c", "import psycopg2,sys\npsycopg2.connect(sys.argv[2])"+copyExpert, rows, dsn(Psycopg, false))
		},
		"django": func(t *testing.T) {
			run(t, python(t, "django", "psycopg2"), "-c", "import os,sys\nos.environ.setdefault('PGPASSWORD','')\n"+dsn(Django, false)+
				"\nfrom django.conf import settings\nsettings.configure(DATABASES=DATABASES)\nfrom django.db import connection\nconnection"+copyExpert, rows)
		},
		"jdbc": func(t *testing.T) {
			runJDBC(t, `c.unwrap(org.postgresql.PGConnection.class).getCopyAPI().copyIn("`+copyIn+`", new java.io.FileInputStream(a[1]));`, dsn(JDBC, false), rows)
		},
		"jdbc long query": func(t *testing.T) {
			runJDBC(t, `c.createStatement().execute("SELECT pg_sleep(33)");`, dsn(JDBC, false))
		},
		"pgx": func(t *testing.T) {
			data, err := os.ReadFile(rows)
			if err != nil {
				t.Fatal(err)
			}
			conn, err := pgx.Connect(t.Context(), dsn(PGX, false))
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = conn.Close(t.Context()) }()
			if tag, err := conn.PgConn().CopyFrom(t.Context(), strings.NewReader(string(data)), copyIn); tag.RowsAffected() != 30000 {
				t.Errorf("%v: %v", tag, err)
			}
		},
	} {
		all.Go(func() { t.Run(name, load) })
	}
	all.Wait()
}

// runJDBC runs Java statements with the arguments in a and a connection to a[0] in c.
func runJDBC(t *testing.T, statements string, args ...string) string {
	t.Helper()
	const jar = "/usr/share/java/postgresql.jar"
	if _, err := os.Stat(jar); err != nil {
		testenv.SkipMissing(t, "drivers", "run `scripts/deps drivers`")
	}
	if _, err := exec.LookPath("java"); err != nil {
		testenv.SkipMissing(t, "drivers", "run `scripts/deps drivers`")
	}
	src := filepath.Join(t.TempDir(), "Main.java")
	text := "class Main { public static void main(String[] a) throws Exception { try (var c = java.sql.DriverManager.getConnection(a[0])) { " + statements + " } } }"
	if err := os.WriteFile(src, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return run(t, "java", append([]string{"-cp", jar, src}, args...)...)
}
