package proxy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestPooledEqualsDirect adds switchovers, failovers and pg_hba.conf to TestProxy's short comparison.
func TestPooledEqualsDirect(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	file := c.IssueProxy("web")
	sharing, roomy := c.StartProxy(file, "--pool", "--pool-size", "2"), c.StartProxy(file, "--pool")
	first := testenv.FirstSeed(t, 0)
	for seed := first; seed < first+3; seed++ {
		t.Run(fmt.Sprint("sharing ", seed), func(t *testing.T) { compareWithDirect(t, c, sharing, seed, 150, true) })
	}
	for seed := first + 3; seed < first+5; seed++ {
		t.Run(fmt.Sprint("own backends ", seed), func(t *testing.T) { compareWithDirect(t, c, roomy, seed, 150, true) })
	}
}

// These are drawn. {N} stands for the name of a side's role and database, and {n} for a number.
var (
	loginOptions = []string{"", "options='-c app.tenant=start -c work_mem=7MB' timezone=Asia/Tokyo application_name=job"}
	// movable statements leave only state that follows the client.
	movable = []string{
		"SET synchronous_commit = off", "SET search_path = s{n}, public", `SET "app"."tenant" = 'it''s \ é{n}'`, "SET ROLE {N}_group", "RESET ROLE",
		"SELECT set_config('app.tenant', '{n}', false)", "SET TIME ZONE 'Europe/Rome'", "SET intervalstyle = iso_8601", "SET work_mem = '{n}MB'",
		"SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ", "SET default_transaction_read_only = on", "SET client_encoding = LATIN1",
		"BEGIN; SET work_mem = '99MB'; ROLLBACK", "BEGIN; SET LOCAL app.tenant = 'local'; COMMIT", "DO $$ BEGIN PERFORM set_config('app.tenant', 'do{n}', false); END $$",
		"SET application_name = 'a{n}'", "RESET work_mem", "RESET app.tenant", "RESET ALL; SET app.tenant = ''", "RESET ALL", "DISCARD ALL", "SET work_mem = nonsense", "INSERT INTO public.written VALUES ({n})",
	}
	// pinning statements come with a use of their state, and with its release.
	pinning = [][3]string{
		{"CREATE TEMP TABLE mine AS SELECT {n}", "TABLE mine", "DISCARD TEMP"},
		{"SELECT pg_advisory_lock(5)", "SELECT pg_try_advisory_xact_lock(5)", "SELECT pg_advisory_unlock(5)"},
		{"DECLARE held CURSOR WITH HOLD FOR SELECT generate_series(1, 9)", "FETCH held", "CLOSE held"},
		{"PREPARE plan AS SELECT {n}", "EXECUTE plan", "DEALLOCATE plan"},
		{"LISTEN news", "SELECT pg_listening_channels()", "UNLISTEN news"},
		{"BEGIN; SET LOCAL work_mem = '{n}MB'", "SHOW work_mem", "COMMIT"},
	}
	newDefaults = []string{
		"ALTER ROLE {N} SET work_mem = '{n}MB'", "ALTER ROLE {N} RESET ALL", "ALTER DATABASE {N} SET intervalstyle = sql_standard", "ALTER DATABASE {N} RESET ALL",
		"ALTER ROLE {N} IN DATABASE {N} SET app.tenant = 'default{n}'", "DROP ROLE {N}; CREATE ROLE {N} LOGIN IN ROLE {N}_group PASSWORD '{P}'",
	}
	// lockouts come with their undoing.
	lockouts = [][2]string{
		{"REVOKE CONNECT ON DATABASE {N} FROM PUBLIC", "GRANT CONNECT ON DATABASE {N} TO PUBLIC"},
		{"ALTER ROLE {N} NOLOGIN", "ALTER ROLE {N} LOGIN"},
		{"ALTER ROLE {N} VALID UNTIL '2000-01-01'", "ALTER ROLE {N} VALID UNTIL 'infinity'"},
		{"ALTER DATABASE {N} ALLOW_CONNECTIONS false", "ALTER DATABASE {N} ALLOW_CONNECTIONS true"},
	}
)

// observeSQL shows a session's state.
const observeSQL = `SELECT concat_ws('|', current_user, coalesce(current_setting('app.tenant', true), ''), (SELECT count(*) FROM public.written), (
	SELECT string_agg(current_setting(n), '|') FROM unnest('{synchronous_commit,search_path,timezone,intervalstyle,work_mem,application_name,client_encoding,
		transaction_isolation,transaction_read_only}'::text[]) n))`

// side is a role and a database of the same name, whose clients all use one way in.
type side struct {
	name     string
	address  func() string
	sessions [4]*pgconn.PgConn
}

// comparison does everything on both sides, and expects equal outcomes. Where the manual lists a
// difference, a comment says how the comparison allows for it.
type comparison struct {
	*testing.T
	c              *clustertest.Cluster
	random         *rand.Rand
	primary        *clustertest.Node
	direct, pooled *side
	password       string
	history        [4][]string // each session's login options, and then its settings
}

func compareWithDirect(t *testing.T, c *clustertest.Cluster, p *clustertest.Proxy, seed uint64, steps int, faults bool) {
	m := &comparison{T: t, c: c, random: rand.New(rand.NewPCG(seed, 0)), primary: c.Primary(), password: "first"}
	m.direct = &side{name: fmt.Sprint("direct", seed), address: func() string { return net.JoinHostPort(m.primary.Host, fmt.Sprint(c.Port)) }}
	m.pooled = &side{name: fmt.Sprint("pooled", seed), address: func() string { return p.Listen }}
	m.admin("CREATE ROLE {N}_group; CREATE ROLE {N} LOGIN IN ROLE {N}_group PASSWORD '{P}'")
	m.admin("CREATE DATABASE {N}")
	for _, s := range m.sides() {
		m.primary.Exec(s.name, "CREATE TABLE public.written (n int); GRANT ALL ON public.written TO PUBLIC")
	}
	defer m.closeAll()
	m.reconnectAll()
	for range steps {
		switch i, draw := m.random.IntN(len(m.history)), m.random.IntN(100); {
		case draw < 45:
			m.run(i, m.fill(pick(m, movable)))
		case draw < 60:
			m.transact(i, m.fill(pick(m, movable)))
		case draw < 75:
			m.hold(i, pick(m, pinning))
		case draw < 82:
			m.connect(i, pick(m, loginOptions))
		case draw < 88: // open sessions may take on new defaults, so all start again
			m.closeAll()
			m.admin(m.fill(pick(m, newDefaults)))
			m.reconnectAll()
		case draw < 92:
			pair := pick(m, lockouts)
			m.lockOut(func() { m.admin(pair[0]) }, func() { m.admin(pair[1]) })
		case draw < 95:
			m.lockOut(func() { m.password += "x"; m.admin("ALTER ROLE {N} PASSWORD '{P}'") }, nil)
		case !faults:
		case draw < 97:
			m.lockOut(func() { reject(m.primary, m.direct.name+","+m.pooled.name) }, func() { reject(m.primary, "") })
		default:
			m.changePrimary(m.random.IntN(2) == 0)
		}
		m.observe()
	}
}

func pick[T any](m *comparison, from []T) T { return from[m.random.IntN(len(from))] }

func (m *comparison) sides() []*side { return []*side{m.direct, m.pooled} }

func (m *comparison) fill(sql string) string {
	return strings.ReplaceAll(sql, "{n}", fmt.Sprint(1+m.random.IntN(50)))
}

func (m *comparison) admin(sql string) {
	m.Log("DBA:", sql)
	for _, s := range m.sides() {
		m.primary.Exec("postgres", strings.NewReplacer("{N}", s.name, "{P}", m.password).Replace(sql))
	}
}

// outcome includes what the driver has been told about the session.
func (s *side) outcome(conn *pgconn.PgConn, sql string) string {
	value, err := query(conn, strings.ReplaceAll(sql, "{N}", s.name))
	if conn.IsClosed() {
		return "closed"
	}
	return strings.ReplaceAll(fmt.Sprintf("%q %s %c %s %s", value, sqlState(err), conn.TxStatus(), conn.ParameterStatus("TimeZone"), conn.ParameterStatus("client_encoding")), s.name, "{N}")
}

func (m *comparison) login(s *side, options string) (*pgconn.PgConn, error) {
	ctx, cancel := context.WithTimeout(m.Context(), clustertest.Timeout)
	defer cancel()
	return connect(ctx, s.address(), fmt.Sprintf("user=%s dbname=%[1]s password=%s %s", s.name, m.password, options))
}

func (m *comparison) equal(i int, sql string) string {
	m.Helper()
	direct, pooled := m.direct.outcome(m.direct.sessions[i], sql), m.pooled.outcome(m.pooled.sessions[i], sql)
	if direct != pooled {
		m.Fatalf("session %d: %s\ndirect: %s\npooled: %s", i, sql, direct, pooled)
	}
	return direct
}

func (m *comparison) run(i int, sql string) {
	m.Logf("session %d: %s", i, sql)
	m.equal(i, sql)
	if !strings.HasPrefix(sql, "INSERT") {
		m.history[i] = append(m.history[i], sql)
	}
}

func (m *comparison) observe() {
	for i := range m.history {
		if m.equal(i, observeSQL) == "closed" {
			m.Fatalf("session %d has ended on both sides", i)
		}
	}
}

// transact runs a statement in a transaction, and lets the other sessions run between that and its lone BEGIN.
func (m *comparison) transact(i int, sql string) {
	m.run(i, pick(m, []string{"BEGIN", "begin;", "START TRANSACTION", "BEGIN ISOLATION LEVEL SERIALIZABLE"}))
	for other := range m.history {
		if other != i {
			m.equal(other, observeSQL)
		}
	}
	end := pick(m, []string{"COMMIT", "ROLLBACK"})
	if strings.HasPrefix(sql, "RESET") { // it returns to the session's own value only when the transaction ends
		m.run(i, sql+"; "+end)
		return
	}
	m.run(i, sql)
	m.run(i, end)
}

// hold lets every session try to use the state of one, while it exists and afterwards.
func (m *comparison) hold(i int, statements [3]string) {
	for _, sql := range []string{m.fill(statements[0]), statements[2]} {
		m.Logf("session %d: %s", i, sql)
		m.equal(i, sql)
		for other := range m.history {
			m.equal(other, statements[1])
		}
	}
}

func (m *comparison) connect(i int, options string) {
	m.Logf("session %d connects: %s", i, options)
	for _, s := range m.sides() {
		m.open(s, i, options)
	}
	m.history[i] = []string{options}
}

func (m *comparison) open(s *side, i int, options string) {
	if s.sessions[i] != nil {
		_ = s.sessions[i].Close(context.Background())
	}
	var err error
	if s.sessions[i], err = m.login(s, options); err != nil {
		m.Fatalf("%s: %v", s.name, err)
	}
}

func (m *comparison) closeAll() {
	for _, s := range m.sides() {
		for _, conn := range s.sessions {
			if conn != nil {
				_ = conn.Close(context.Background())
			}
		}
	}
}

func (m *comparison) reconnectAll() {
	m.awaitEqualLogins(false)
	for i := range m.history {
		m.connect(i, pick(m, loginOptions))
	}
}

// awaitEqualLogins allows for the time that a change takes to reach the pooled port.
func (m *comparison) awaitEqualLogins(refused bool) {
	m.c.Eventually("equal logins", func() error {
		for _, options := range loginOptions {
			var got []string
			for _, s := range m.sides() {
				conn, err := m.login(s, options)
				if e, ok := errors.AsType[*pgconn.PgError](err); ok && refused {
					got = append(got, e.Code+strings.ReplaceAll(e.Message, s.name, "{N}"))
					continue
				} else if err != nil {
					return err
				}
				got = append(got, s.outcome(conn, observeSQL))
				_ = conn.Close(m.Context())
				if refused {
					return errors.New(s.name + " is admitted")
				}
			}
			if got[0] != got[1] {
				return fmt.Errorf("direct: %s\npooled: %s", got[0], got[1])
			}
		}
		return nil
	})
}

// lockOut expects open sessions to go on until they are terminated, and to stay ended while others
// log in. Without undo, the lock is a new password.
func (m *comparison) lockOut(lock, undo func()) {
	lock()
	m.awaitEqualLogins(undo != nil)
	m.observe()
	m.admin("SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = '{N}'")
	m.awaitEqualLogins(undo != nil)
	var writers sync.WaitGroup
	for _, s := range m.sides() {
		for i, conn := range s.sessions {
			writers.Go(func() {
				_, err := query(conn, "INSERT INTO public.written VALUES (0)")
				if !conn.IsClosed() || pgconn.Timeout(err) || sqlState(err) == "53300" {
					m.Errorf("session %d of %s was not refused after its termination: %v", i, s.name, err)
				}
			})
		}
	}
	writers.Wait()
	if undo != nil {
		undo()
	}
	m.reconnectAll()
}

// changePrimary ends the direct sessions only, so those connect again and repeat their settings.
func (m *comparison) changePrimary(crash bool) {
	m.Log("another primary; crash:", crash)
	for _, s := range m.sides() { // a commit that waits for the standbys makes those before it durable
		m.primary.Exec(s.name, "INSERT INTO public.written VALUES (0)")
	}
	old := m.primary
	if crash {
		m.c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
		old.Kill()
		m.c.Primary()
		old.Start()
	} else if warnings := switchover(m.c); warnings != "" {
		m.Error(warnings)
	}
	m.primary = m.c.Node(m.c.AwaitHealthy().Primary)
	for i, history := range m.history {
		m.open(m.direct, i, history[0])
		for _, sql := range history[1:] {
			m.direct.outcome(m.direct.sessions[i], sql)
		}
	}
}

var rejectRule = regexp.MustCompile(`(?m)(^  hba:.*\n)(    - "host all \S+ all reject"\n)?`)

// reject makes a member's pg_hba.conf reject these roles, or none.
func reject(n *clustertest.Node, roles string) {
	rule := ""
	if roles != "" {
		rule = `    - "host all ` + roles + ` all reject"` + "\n"
	}
	n.EditConfig(func(text string) string { return rejectRule.ReplaceAllString(text, "${1}"+rule) })
	n.MustRun("config", "reload")
}
