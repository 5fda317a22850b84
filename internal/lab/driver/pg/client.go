// Package pg is the driver's Postgres client.
package pg

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/lab/driver"
	"github.com/holdfast-db/holdfast/internal/sys/sockopt"
)

// A server that answers but cannot be written to.
var (
	errStandby  = &driver.Error{Code: "25006", Message: "the server is in recovery", ReadOnly: true}
	errReadOnly = &driver.Error{Code: "25006", Message: "the server is read-only", ReadOnly: true}
)

const (
	statement     = "holdfast_insert"
	readStatement = "holdfast_read"
)

// Name is the engine's name in a driver's configuration.
const Name = driver.DefaultEngine

// CreateTable is the table that the driver writes to. The index on id is not
// unique: a duplicate is to be seen, not suppressed.
const CreateTable = `CREATE TABLE %[1]s (id bigint NOT NULL, writer int NOT NULL, retry_of bigint NOT NULL, payload bytea NOT NULL);
CREATE INDEX ON %[1]s (id)`

// Engine returns the Postgres engine. It has no options.
func Engine() driver.Engine {
	return driver.Engine{Name: Name, New: func(cfg *driver.Config) (driver.Dialer, error) {
		if cfg.User == "" || cfg.Database == "" {
			return nil, errors.New(`"user" or "database" is missing`)
		}
		for _, t := range cfg.Targets {
			if _, _, err := net.SplitHostPort(t); err != nil {
				return nil, fmt.Errorf("target %q: want host:port", t)
			}
		}
		return newDialer(cfg), nil
	}}
}

// dialer opens sessions.
type dialer struct {
	cfg    *driver.Config
	insert string
	read   string // "" when nothing is read
}

func newDialer(cfg *driver.Config) *dialer {
	var parts []string
	for p := range strings.SplitSeq(cfg.Table, ".") {
		parts = append(parts, `"`+strings.ReplaceAll(p, `"`, `""`)+`"`)
	}
	table, read := strings.Join(parts, "."), ""
	if cfg.ReadShare > 0 {
		read = "SELECT 1 FROM " + table + " WHERE id = $1"
	}
	return &dialer{
		cfg:    cfg,
		read:   read,
		insert: "INSERT INTO " + table + " (id, writer, retry_of, payload) VALUES ($1, $2, $3, $4)",
	}
}

// config is the connection's, built from nothing but the driver's own: the
// environment has no say.
func (d *dialer) config(target string) (*pgconn.Config, error) {
	host, port, err := net.SplitHostPort(target)
	if err != nil {
		return nil, err
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("port %q", port)
	}
	c, err := pgconn.ParseConfig("host=localhost user=x password=x dbname=x sslmode=disable target_session_attrs=any")
	if err != nil {
		return nil, err
	}
	c.Host, c.Port, c.User, c.Password, c.Database = host, uint16(n), d.cfg.User, d.cfg.Password, d.cfg.Database
	c.TLSConfig, c.Fallbacks, c.ValidateConnect, c.AfterConnect, c.ConnectTimeout = nil, nil, nil, nil, 0
	c.RuntimeParams = map[string]string{"lc_messages": "C", "application_name": "holdfast-driver"}
	nd := &net.Dialer{
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 2},
		Control: func(network, _ string, rc syscall.RawConn) error {
			if !strings.HasPrefix(network, "tcp") {
				return nil
			}
			return sockopt.SetUserTimeout(rc, time.Duration(d.cfg.WriteTimeoutMs)*time.Millisecond)
		},
	}
	c.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		nc, err := nd.DialContext(ctx, network, addr)
		if err == nil {
			driver.Connected(ctx)
		}
		return nc, err
	}
	return c, nil
}

func (d *dialer) Dial(ctx context.Context, target string) (driver.Client, error) {
	cfg, err := d.config(target)
	if err != nil {
		return nil, err
	}
	return d.connect(ctx, cfg)
}

func (d *dialer) connect(ctx context.Context, cfg *pgconn.Config) (driver.Client, error) {
	pc, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, serverError(err)
	}
	// After a slow write, pgconn leaves a read pending, which would take the next reply.
	if err := pc.SyncConn(ctx); err != nil {
		_ = pc.Conn().Close()
		return nil, serverError(err)
	}
	h, err := pc.Hijack()
	if err != nil {
		_ = pc.Conn().Close()
		return nil, err
	}
	return newSession(h.Conn, d), nil
}

// serverError turns an error with a SQLSTATE into a driver.Error.
func serverError(err error) error {
	pe, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return err
	}
	detail := "SQLSTATE " + pe.Code
	if pe.Code == "42501" && strings.Contains(pe.Message, "lc_messages") {
		detail = "use a superuser, or GRANT SET ON PARAMETER lc_messages"
	}
	return &driver.Error{Code: pe.Code, Message: pe.Message + " (" + detail + ")", Starting: pe.Code == "57P03" || strings.HasPrefix(pe.Code, "28")}
}

func (s *session) Probe(ctx context.Context) error {
	unwatch := context.AfterFunc(ctx, func() { _ = s.nc.SetDeadline(time.Unix(1, 0)) })
	err := s.prepare(s.dialer.insert, s.dialer.read)
	if !unwatch() { // the deadline is or will be in the past
		return ctx.Err()
	}
	return serverError(err)
}

// maxAnswer is the longest message of a server, in bytes. Nothing that it has to
// say comes near it; a length that is nonsense must not be allocated.
const maxAnswer = 1 << 20

func newSession(nc net.Conn, d *dialer) *session {
	s := &session{dialer: d, nc: nc, fe: pgproto3.NewFrontend(nc, nc)}
	s.fe.SetMaxBodyLen(maxAnswer)
	s.bind = pgproto3.Bind{PreparedStatement: statement, ParameterFormatCodes: []int16{1}, Parameters: make([][]byte, 4)}
	return s
}

// prepare makes sure that the server can be written to, and prepares the INSERT
// and, where there is one, the SELECT.
func (s *session) prepare(insert, read string) error {
	var answer [][]byte
	s.fe.SendQuery(&pgproto3.Query{String: "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')::bool"})
	err := s.roundTrip(func(m pgproto3.BackendMessage) {
		if row, ok := m.(*pgproto3.DataRow); ok {
			for _, v := range row.Values {
				answer = append(answer, bytes.Clone(v))
			}
		}
	})
	switch {
	case err != nil:
		return err
	case len(answer) != 2:
		return errors.New("the server did not report its recovery state")
	case string(answer[0]) != "f":
		return errStandby
	case string(answer[1]) != "f":
		return errReadOnly
	}
	s.fe.SendParse(&pgproto3.Parse{Name: statement, Query: insert, ParameterOIDs: []uint32{20, 23, 20, 17}}) // int8, int4, int8, bytea
	if read != "" {
		s.fe.SendParse(&pgproto3.Parse{Name: readStatement, Query: read, ParameterOIDs: []uint32{20}})
	}
	s.fe.SendSync(&pgproto3.Sync{})
	return s.roundTrip(func(pgproto3.BackendMessage) {})
}

// roundTrip sends what is queued and hands on what comes back until the server
// is ready; an error that it reports is returned.
func (s *session) roundTrip(each func(pgproto3.BackendMessage)) error {
	if err := s.fe.Flush(); err != nil {
		return err
	}
	var failed error
	for {
		m, err := s.fe.Receive()
		if err != nil {
			return errors.Join(failed, err)
		}
		switch m := m.(type) {
		case *pgproto3.ErrorResponse:
			failed = pgconn.ErrorResponseToPgError(m)
		case *pgproto3.ReadyForQuery:
			return failed
		default:
			each(m)
		}
	}
}

// session is a connection with its INSERT prepared. After authentication it
// speaks the protocol itself, because whether an error came before or after
// CommandComplete decides what it means.
type session struct {
	dialer *dialer
	nc     net.Conn
	fe     *pgproto3.Frontend
	bind   pgproto3.Bind
	fixed  [20]byte
}

func (s *session) Write(row *driver.Row, timeout time.Duration) (r driver.Result) {
	_ = s.nc.SetDeadline(time.Now().Add(timeout))
	var a answer
	s.exchange(row, &a)
	r.Outcome, r.Code = judge(&a)
	r.Usable = a.err == nil && a.ready && a.code != errReadOnly.Code
	return r
}

func (s *session) Read(id uint64, timeout time.Duration) (found bool, err error) {
	_ = s.nc.SetDeadline(time.Now().Add(timeout))
	s.fe.SendBind(&pgproto3.Bind{
		PreparedStatement: readStatement, ParameterFormatCodes: []int16{1},
		Parameters: [][]byte{binary.BigEndian.AppendUint64(nil, id)},
	})
	s.fe.SendExecute(&pgproto3.Execute{})
	s.fe.SendSync(&pgproto3.Sync{})
	err = s.roundTrip(func(m pgproto3.BackendMessage) {
		if _, ok := m.(*pgproto3.DataRow); ok {
			found = true
		}
	})
	return found, serverError(err)
}

// Close ends the connection without a word: a server that is asked to cancel
// would turn a commit in doubt into one that looks done.
func (s *session) Close() { _ = s.nc.Close() }

func (s *session) exchange(w *driver.Row, a *answer) {
	binary.BigEndian.PutUint64(s.fixed[0:], w.ID)
	binary.BigEndian.PutUint32(s.fixed[8:], w.Writer)
	binary.BigEndian.PutUint64(s.fixed[12:], w.RetryOf)
	p := s.bind.Parameters
	p[0], p[1], p[2], p[3] = s.fixed[0:8], s.fixed[8:12], s.fixed[12:20], w.Payload
	s.fe.SendBind(&s.bind)
	s.fe.SendExecute(&pgproto3.Execute{})
	s.fe.SendSync(&pgproto3.Sync{})
	a.err = s.fe.Flush()
	if a.err != nil {
		return
	}
	for !a.ready && a.err == nil {
		var m pgproto3.BackendMessage
		m, a.err = s.fe.Receive()
		if a.err == nil {
			s.take(m, a)
		}
	}
}

func (s *session) take(m pgproto3.BackendMessage, a *answer) {
	switch m := m.(type) {
	case *pgproto3.BindComplete, *pgproto3.ParameterStatus, *pgproto3.NotificationResponse:
	case *pgproto3.NoticeResponse:
		if isSyncCancelled(m.SeverityUnlocalized, m.Message) {
			a.syncCancelled = true
		}
	case *pgproto3.CommandComplete:
		if a.completed || a.failed {
			a.err = errProtocol
		}
		a.completed, a.inserted = true, string(m.CommandTag) == "INSERT 0 1"
	case *pgproto3.ErrorResponse:
		if a.failed {
			return // the first counts
		}
		a.failed, a.severity, a.code = true, m.SeverityUnlocalized, m.Code
		if a.severity != "ERROR" {
			a.err = errProtocol // FATAL or PANIC: nothing more comes
		}
	case *pgproto3.ReadyForQuery:
		a.ready = m.TxStatus == 'I'
		if !a.ready {
			a.err = errProtocol
		}
	default:
		a.err = errProtocol
	}
}
