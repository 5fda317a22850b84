package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// queryDeadline is how long an answer is waited for before the server counts as hanging.
const queryDeadline = 5 * time.Second

// identity tells one run of one server from another.
type identity struct {
	pid       int
	pooler    bool
	major     int
	version   string
	recovery  bool
	started   time.Time  // of the postmaster
	worker    *time.Time // of its checkpointer, which a crash restarts; nil where it may not be seen
	system    string     // system identifier; "" where it may not be read
	timeline  string
	addr      string // the server's own, "" on a socket
	user, db  string
	allStats  bool
	directory string // "" without pg_read_all_settings
}

const identityQuery = `SELECT pg_backend_pid(), current_setting('server_version_num')::int, current_setting('server_version'),
 pg_is_in_recovery(), current_user::text, current_database()::text, pg_has_role(current_user, 'pg_read_all_stats', 'USAGE')`

// After a promotion the control file has the former timeline until the first
// checkpoint has ended; the WAL has the new one at once.
const systemQuery = `SELECT s.system_identifier::text, CASE WHEN pg_is_in_recovery() THEN c.timeline_id
 ELSE ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int END::text FROM pg_control_system() s, pg_control_checkpoint() c`

// session is our one connection. Every statement is a transaction of its own:
// inside one, the statistics would stand still.
type session struct {
	conn     *pgx.Conn
	id       identity
	deadline time.Duration     // of one statement
	xacts    int               // statements sent, each a transaction
	failed   int               // of those, the ones that rolled back
	prepared map[string]string // statement names by SQL
	spent    time.Duration
	login    time.Duration // what connecting took
}

// open connects, finds out to whom, and makes the session harmless where that
// is possible: through a pooler, settings would stay with the server's session.
func open(ctx context.Context, cfg *pgx.ConnConfig, deadline time.Duration) (*session, error) {
	begin := time.Now()
	conn, err := pgx.ConnectConfig(ctx, cfg.Copy())
	if err != nil {
		return nil, err
	}
	return newSession(ctx, conn, deadline, time.Since(begin))
}

// newSession takes a connection over. It closes that after an error.
func newSession(ctx context.Context, conn *pgx.Conn, deadline, login time.Duration) (*session, error) {
	s := &session{conn: conn, deadline: deadline, prepared: map[string]string{}, login: login}
	if err := s.identify(ctx); err != nil {
		s.close()
		return nil, err
	}
	if s.id.pooler {
		return s, nil
	}
	// The server ends a slow statement before its silence is taken for a hang.
	for _, sql := range []string{
		"SET default_transaction_read_only = on", fmt.Sprintf("SET statement_timeout = %d", s.patience().Milliseconds()), "SET lock_timeout = '1s'", "SET jit = off",
		"SET max_parallel_workers_per_gather = 0",
	} {
		if err := s.exec(ctx, sql); ignoreRefusal(err) != nil {
			s.close()
			return nil, err
		}
	}
	return s, nil
}

// patience is how long a statement may take on a server that answers.
func (s *session) patience() time.Duration { return s.deadline * 4 / 5 }

func (s *session) identify(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.deadline)
	defer cancel()
	var num int
	i := &s.id
	begin := time.Now()
	err := s.conn.QueryRow(ctx, ownMarker+identityQuery).Scan(&i.pid, &num, &i.version, &i.recovery, &i.user, &i.db, &i.allStats)
	if err != nil {
		return err
	}
	s.count(begin)
	i.major = num / 10000
	i.version, _, _ = strings.Cut(i.version, " ")
	// A pooler makes up the process id that it sends at login.
	i.pooler = uint32(i.pid) != s.conn.PgConn().PID()
	// A managed service may deny any of these.
	for _, q := range []struct {
		sql  string
		into []any
	}{
		{systemQuery, []any{&i.system, &i.timeline}},
		{"SELECT pg_postmaster_start_time()", []any{&i.started}},
		{"SELECT coalesce(host(inet_server_addr()), '')", []any{&i.addr}},
		{"SELECT CASE WHEN pg_has_role(current_user, 'pg_read_all_settings', 'USAGE') THEN current_setting('data_directory') ELSE '' END", []any{&i.directory}},
		{"SELECT min(backend_start) FROM pg_catalog.pg_stat_get_activity(NULL) WHERE backend_type = 'checkpointer'", []any{&i.worker}},
	} {
		begin = time.Now()
		if err := s.conn.QueryRow(ctx, ownMarker+q.sql).Scan(q.into...); ignoreRefusal(err) != nil {
			return err
		} else if err != nil {
			s.failed++
		}
		s.count(begin)
	}
	return nil
}

// prepare returns the name of a repeated query, preparing it on first use, which halves
// its cost. A pooler would lose prepared statements, so there the name is empty.
func (s *session) prepare(ctx context.Context, sql string) (string, error) {
	if name, ok := s.prepared[sql]; ok || s.id.pooler {
		return name, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.deadline)
	defer cancel()
	name := "hf_" + strconv.Itoa(len(s.prepared))
	if _, err := s.conn.PgConn().Prepare(ctx, name, sql, nil); err != nil {
		return "", err
	}
	s.xacts++
	s.prepared[sql] = name
	return name, nil
}

func (s *session) count(begin time.Time) {
	s.xacts++
	s.spent += time.Since(begin)
}

func (s *session) exec(ctx context.Context, sql string) error {
	ctx, cancel := context.WithTimeout(ctx, s.deadline)
	defer cancel()
	defer s.count(time.Now())
	_, err := s.conn.Exec(ctx, sql)
	return err
}

// close says goodbye, but does not wait for a server that hangs.
func (s *session) close() {
	ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()
	_ = s.conn.Close(ctx)
}

// ConnectError is a login that did not come about, in words for a user.
type ConnectError struct {
	Address string
	What    Failure
	text    string
	err     error
}

func (e *ConnectError) Error() string { return e.text }
func (e *ConnectError) Unwrap() error { return e.err }

// connectError puts an error of a connect into words, with what to do next.
func connectError(cfg *pgx.ConnConfig, err error) *ConnectError {
	what, say := describeFailure(cfg, err)
	addr := address(cfg)
	return &ConnectError{Address: addr, What: what, text: fmt.Sprintf("connect to %s as %s: %s", addr, cfg.User, say), err: err}
}

func describeFailure(cfg *pgx.ConnConfig, err error) (what Failure, say string) {
	if pe, ok := errors.AsType[*pgconn.PgError](err); ok {
		return explainRefusal(cfg, pe)
	}
	var parse *pgconn.ParseConfigError
	switch {
	case errors.As(err, &parse):
		return Refuses, redact(err.Error(), "")
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ENOENT):
		return Unreachable, "no server is listening; check that Postgres is running and that the host and port are correct"
	case isTimeout(err):
		return Hangs, "timed out; check the server and the network"
	case errors.Is(err, syscall.ENETUNREACH), errors.Is(err, syscall.EHOSTUNREACH):
		return Unreachable, "no route to host"
	}
	if dns, ok := errors.AsType[*net.DNSError](err); ok {
		return Unreachable, fmt.Sprintf("the name %q does not resolve", dns.Name)
	}
	return Unreachable, lastLine(redact(err.Error(), ""))
}

func explainRefusal(cfg *pgx.ConnConfig, pe *pgconn.PgError) (what Failure, say string) {
	said := fmt.Sprintf("the server says %q", redact(pe.Message, ""))
	switch {
	case cfg.Database == "pgbouncer" && (pe.Code == "08P01" || strings.HasPrefix(pe.Code, "0A")):
		return NotPostgres, "this is the PgBouncer admin console; specify an application database"
	case pe.Code == "28000" && strings.Contains(pe.Message, "pg_hba.conf"):
		return Refuses, said + ": add a pg_hba.conf rule for this user and address"
	case pe.Code == "28000" && strings.Contains(pe.Message, "not permitted to log in"):
		return Refuses, said + ": run ALTER ROLE … LOGIN, or use another role"
	case pe.Code == "28000" && strings.Contains(pe.Message, "does not exist"):
		return Refuses, said + ": specify an existing role (user=…)"
	case pe.Code == "28P01" || pe.Code == "28000":
		hint := "check the password (PGPASSWORD, ~/.pgpass or the DSN)"
		if cfg.Password == "" {
			hint = "set a password in PGPASSWORD or ~/.pgpass, or check pg_hba.conf"
		}
		return Refuses, said + ": " + hint
	case pe.Code == tooManyConnections:
		limit, advice := limitOf(cfg, pe)
		return Refuses, said + ".\nLogins are refused: " + limit + ".\n" + advice
	case pe.Code == "57P03":
		return Starting, said + ": it is starting, stopping or recovering; try again shortly"
	case pe.Code == "3D000":
		return Refuses, said + ": specify an existing database, such as postgres"
	case strings.Contains(pe.Message, "server login") || strings.Contains(pe.Message, "cannot connect to server") || strings.Contains(pe.Message, "query_wait_timeout"):
		return Unreachable, said + ": the pooler cannot reach Postgres"
	case pe.Code == "08P01" && strings.Contains(pe.Message, "unsupported startup parameter"):
		return Refuses, said + ": the pooler rejects this parameter; remove it from the DSN"
	}
	return Refuses, said + " (SQLSTATE " + pe.Code + ")"
}

func isTimeout(err error) bool {
	var ne net.Error
	return errors.Is(err, context.DeadlineExceeded) || errors.As(err, &ne) && ne.Timeout()
}

func lastLine(s string) string {
	s = strings.TrimSpace(s)
	if i := strings.LastIndexByte(s, '\n'); i >= 0 {
		s = strings.TrimSpace(s[i+1:])
	}
	return s
}

func (i identity) server(cfg *pgx.ConnConfig) Server {
	role := "primary"
	if i.recovery {
		role = "standby"
	}
	return Server{Address: address(cfg), Database: i.db, User: i.user, Version: i.version, Major: i.major, Role: role, Pooler: i.pooler}
}

func (i identity) String() string {
	return "PostgreSQL " + i.version + " since " + i.started.UTC().Format(time.RFC3339) + ", timeline " + i.timeline + ", pid " + strconv.Itoa(i.pid)
}
