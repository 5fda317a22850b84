// Package importdb_test moves databases from real servers into real clusters.
package importdb_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/ledger"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const ownerPassword = "source-s3cret/@ x"

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t testing.TB, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	return string(b)
}

// source is a plain server on loopback that asks for passwords.
type source struct {
	t    testing.TB
	in   localpg.Install
	dir  string
	port int
}

func startSource(t testing.TB, bin string, settings ...string) *source {
	t.Helper()
	in, err := localpg.Find(t.Context(), bin, 0, "")
	must(t, err)
	dir, err := os.MkdirTemp("", "holdfast-source-")
	must(t, err)
	s := &source{t: t, in: in, dir: dir, port: testenv.Port(t)}
	t.Cleanup(func() {
		_, _ = localpg.Output(in.Command(context.Background(), dir, "pg_ctl", "-D", "data", "-m", "immediate", "stop"))
		if log, _ := os.ReadFile(filepath.Join(dir, "log")); t.Failed() {
			t.Log("source log:", localpg.Excerpt(string(log)))
		}
		_ = os.RemoveAll(dir)
	})
	root, err := os.OpenRoot(dir)
	must(t, err)
	must(t, errors.Join(in.Chown(root, "."), root.Close()))
	s.run("initdb", "-D", "data", "-N", "-U", "postgres", "-E", "UTF8", "--locale=C", "--auth-local=trust", "--auth-host=scram-sha-256")
	conf := filepath.Join(dir, "data", "postgresql.conf")
	must(t, os.WriteFile(conf, []byte(readFile(t, conf)+strings.Join(append([]string{"listen_addresses = '127.0.0.1'", "port = " + strconv.Itoa(s.port),
		"unix_socket_directories = '" + dir + "'", "wal_level = logical", "shared_buffers = 32MB", "dynamic_shared_memory_type = mmap",
		"log_connections = on", "max_prepared_transactions = 2"}, settings...), "\n")+"\n"), 0o600))
	s.start()
	for line := range strings.Lines(readFile(t, "testdata/admin.sql")) {
		s.admin("postgres", line)
	}
	s.admin("shop", "CREATE EXTENSION IF NOT EXISTS pg_trgm", "ALTER SCHEMA public OWNER TO owner")
	s.exec(readFile(t, "testdata/shop.sql"))
	return s
}

func (s *source) run(program string, args ...string) {
	s.t.Helper()
	_, err := localpg.Output(s.in.Command(context.Background(), s.dir, program, args...))
	must(s.t, err)
}

func (s *source) start()           { s.run("pg_ctl", "-D", "data", "-l", "log", "start") }
func (s *source) stop(mode string) { s.run("pg_ctl", "-D", "data", "-m", mode, "stop") }

// dsn has no password.
func (s *source) dsn() string { return fmt.Sprintf("postgres://owner@127.0.0.1:%d/shop", s.port) }

func (s *source) loginDSN(user, password string) string {
	return fmt.Sprintf("host=127.0.0.1 port=%d dbname=shop user=%s password='%s'", s.port, user, password)
}

func (s *source) adminDSN(database string) string {
	return fmt.Sprintf("host=%s port=%d user=postgres dbname=%s", s.dir, s.port, database)
}

func (s *source) admin(database string, statements ...string) string {
	s.t.Helper()
	return mustQuery(s.t, s.adminDSN(database), statements...)
}

func (s *source) exec(statements ...string) string {
	s.t.Helper()
	return mustQuery(s.t, s.loginDSN("owner", ownerPassword), statements...)
}

// footprint lists what an import may change on the source.
func (s *source) footprint() string {
	return s.admin("shop", `SELECT 'slot ' || slot_name FROM pg_replication_slots UNION ALL SELECT 'publication ' || pubname FROM pg_publication
		UNION ALL SELECT datname || ' limit ' || datconnlimit FROM pg_database UNION ALL SELECT setconfig::text FROM pg_db_role_setting
		UNION ALL SELECT relname || relreplident::text FROM pg_class WHERE oid >= 16384 AND relkind = 'r' ORDER BY 1`)
}

func connect(t testing.TB, dsn string) *pgconn.PgConn {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), dsn)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// query returns the first column of the last statement, one row a line.
func query(dsn string, statements ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	conn, err := pgconn.Connect(ctx, dsn)
	if err != nil {
		return "", err
	}
	defer func() { _ = conn.Close(ctx) }()
	var column []string
	for _, sql := range statements {
		results, err := conn.Exec(ctx, sql).ReadAll()
		if err != nil {
			return "", fmt.Errorf("%.200s: %w", sql, err)
		}
		column = nil
		for _, r := range results[max(len(results)-1, 0):] {
			for _, row := range r.Rows {
				column = append(column, string(row[0]))
			}
		}
	}
	return strings.Join(column, "\n"), nil
}

func mustQuery(t testing.TB, dsn string, statements ...string) string {
	t.Helper()
	out, err := query(dsn, statements...)
	must(t, err)
	return out
}

// transaction overrides a read-only default, as any application may.
const transaction = `BEGIN READ WRITE; UPDATE sessions SET hits = hits + 1; INSERT INTO ledger VALUES (%d);
	INSERT INTO orders (customer, amount) VALUES (1 + %[1]d %% 50, nextval('tickets')); DELETE FROM keyless WHERE n = 1 + %[1]d %% 7;
	UPDATE keyless_json SET n = n + 1; UPDATE generated_key SET hits = hits + 1; SELECT lo_put(9001, 0, '%[1]d'); COMMIT`

// startLoad writes to the source as a role that is not the owner.
func startLoad(t testing.TB, dsn string) *ledger.Load {
	client := ledger.Client{Servers: ledger.Servers(t, dsn), Write: transaction, Pause: 40 * time.Millisecond}
	return ledger.Start(t, client, client)
}

// requireEqual compares both sides as superusers, and looks for every acknowledged write.
func requireEqual(t testing.TB, sourceDSN, targetDSN string, l *ledger.Load) {
	t.Helper()
	l.Stop()
	contents := readFile(t, "testdata/contents.sql")
	want, got := mustQuery(t, sourceDSN, contents), mustQuery(t, targetDSN, contents)
	if want != got || strings.Count(want, "\n") < 20 {
		t.Errorf("the source has\n%s\nand the target\n%s", want, got)
	}
	l.Acks().Require(t, strings.Fields(mustQuery(t, targetDSN, "SELECT id FROM ledger")))
}

// move is a source under load and a cluster.
type move struct {
	*clustertest.Cluster
	t      testing.TB
	source *source
	load   *ledger.Load
	before string // the source's footprint
}

// newMove uses the cluster's own programs for the source if major is 0.
func newMove(t testing.TB, major int, settings ...string) *move {
	return newMoveInto(t, clustertest.Options{}, major, settings...)
}

func newMoveInto(t testing.TB, o clustertest.Options, major int, settings ...string) *move {
	o.InitFlags = append(o.InitFlags, "--profile", "patient") // a busy machine must not cause failovers that the test did not ask for
	m := &move{t: t, Cluster: clustertest.New(t, o)}
	bin := m.BinDir
	if major != 0 {
		bin = testenv.PostgresMajor(t, major)
	}
	for _, n := range m.Nodes {
		n.Start()
	}
	m.source = startSource(t, bin, settings...)
	m.before = m.source.footprint()
	m.load = startLoad(t, m.source.loginDSN("writer", "writer-secret"))
	m.AwaitHealthy()
	return m
}

// run runs `holdfast import` on a node. Only the command, not the agent, gets the password.
func (m *move) run(n *clustertest.Node, args ...string) clustertest.Result {
	caller := *n
	caller.Env = []string{"PGPASSWORD=" + ownerPassword}
	r := caller.Run(append([]string{"import"}, args...)...)
	if strings.Contains(r.String(), "s3cret") {
		m.t.Errorf("the password is in the output: %s", r)
	}
	return r
}

// expect runs a command on a standby, which forwards it, and checks its exit code and output.
func (m *move) expect(code int, args []string, texts ...string) clustertest.Result {
	m.t.Helper()
	nodes := m.Nodes
	if len(nodes) > 1 {
		nodes = m.Standbys()
	}
	r := m.run(nodes[slices.IndexFunc(nodes, (*clustertest.Node).Running)], args...)
	if r.Code != code {
		m.t.Fatalf("import %v: want exit code %d, got %s", args, code, r)
	}
	for _, text := range texts {
		if !strings.Contains(r.String(), text) {
			m.t.Errorf("import %v: want %q in %s", args, text, r)
		}
	}
	return r
}

func (m *move) startArgs(flags ...string) []string {
	return append([]string{"start", m.source.dsn()}, flags...)
}

var (
	cutover = []string{"cutover", "--yes", "--timeout", "1m"}
	abort   = []string{"abort"}
)

func (m *move) await(what string, ok func(pgimport.Status) bool) (s pgimport.Status) {
	m.t.Helper()
	m.Eventually(what, func() error {
		r := m.run(m.Primary(), "status", "--json")
		if s = (pgimport.Status{}); r.Code != 0 || json.Unmarshal([]byte(r.Stdout), &s) != nil || !ok(s) {
			return errors.New(r.String())
		}
		return nil
	})
	return s
}

func (m *move) awaitReady() pgimport.Status {
	m.t.Helper()
	return m.await("readiness", func(s pgimport.Status) bool { return s.Ready })
}

func (m *move) awaitPhase(p pgimport.Phase) pgimport.Status {
	m.t.Helper()
	return m.await("phase "+string(p), func(s pgimport.Status) bool { return s.Phase == p })
}

func (m *move) awaitAlarm(kind alarm.Kind, on bool) {
	m.t.Helper()
	m.Eventually("alarm "+string(kind), func() error {
		s, err := m.Primary().Status()
		for _, member := range s.Members {
			if member.Node == s.Primary && (member.Alarms[kind] != "") == on {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("members: %+v", s.Members))
	})
}

// awaitWrites waits until the source acknowledges new writes.
func (m *move) awaitWrites() {
	m.t.Helper()
	now := time.Now()
	m.Eventually("writes to the source", func() error { return m.load.Wrote(5, now) })
}

func (m *move) requireUndisturbed() {
	m.t.Helper()
	if errs := m.load.Errors(); len(errs) > 0 {
		m.t.Fatalf("the source's application failed before the cutover: %v", errs[0])
	}
}

func (m *move) requireUntouched() {
	m.t.Helper()
	if now := m.source.footprint(); now != m.before {
		m.t.Errorf("the source had\n%s\nand has\n%s", m.before, now)
	}
}

// requireMoved checks the end of a successful import.
func (m *move) requireMoved(database string) {
	m.t.Helper()
	m.awaitPhase(pgimport.PhaseDone)
	requireEqual(m.t, m.source.adminDSN("shop"), m.Primary().SuperuserDSN(database), m.load)
	if _, err := query(m.source.loginDSN("owner", ownerPassword), "SELECT"); err == nil {
		m.t.Error("the source is still open")
	}
	left := m.source.footprint() + m.Primary().Exec("postgres", `SELECT concat((SELECT array_agg(subname) FROM pg_subscription), array_agg(datname)) FROM pg_database`)
	if strings.Contains(left, "holdfast_import") {
		m.t.Errorf("the import left objects behind:\n%s", left)
	}
	if state := m.Primary().Exec("postgres", "SELECT document FROM holdfast_import.state"); strings.Contains(state, "s3cret") {
		m.t.Error("the password is still stored")
	}
	for _, n := range m.Nodes {
		if strings.Contains(readFile(m.t, n.LogFile())+readFile(m.t, filepath.Join(n.StateDir(), "postgres.log")), "s3cret") {
			m.t.Errorf("the password is in a log of %s", n.Name)
		}
	}
}

// goBack follows the printed instructions, and prepares for another import.
func (m *move) goBack(database string) {
	m.t.Helper()
	m.source.admin("postgres", m.awaitPhase(pgimport.PhaseDone).ReopenSQL...)
	m.requireUntouched()
	m.Primary().Exec("postgres", "DROP DATABASE "+database+" WITH (FORCE)")
	m.load = startLoad(m.t, m.source.loginDSN("writer", "writer-secret"))
}
