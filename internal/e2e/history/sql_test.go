package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"path"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

const (
	appRole     = "app"
	dbaRole     = "dba" // a superuser
	appDatabase = "app"
)

// login says where a session goes, as the client host sees it.
type login struct {
	address        string // HOST:PORT, or the path of a socket
	role, database string
}

func (m *member) login(role, database string) login {
	return login{net.JoinHostPort(m.Addr(), "5432"), role, database}
}

func (h *history) pooledLogin(database string) login {
	return login{"127.0.0.1:" + pooledPort, appRole, database}
}

func (h *history) unpooledLogin(role, database string) login {
	return login{"127.0.0.1:" + unpooledPort, role, database}
}

// session is a connection from the client host.
type session struct {
	*pgx.Conn
	h       *history
	warning error
}

func (h *history) connect(to login) (*session, error) {
	config, err := pgx.ParseConfig("host=127.0.0.1 sslmode=disable connect_timeout=35") // a proxy holds a client for 30 s
	if err != nil {
		return nil, err
	}
	s, network := &session{h: h}, "tcp"
	if path.IsAbs(to.address) {
		network = "unix"
	}
	config.User, config.Password, config.Database = to.role, password, to.database
	config.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		return h.client.Dial(ctx, network, to.address)
	}
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" { // as for a commit that may not be replicated
			s.warning = errors.New("warning: " + n.Message)
		}
	}
	if s.Conn, err = pgx.ConnectConfig(h.ctx, config); err != nil {
		return nil, fmt.Errorf("connect to %s: %w", to.address, err)
	}
	return s, nil
}

// close sends no cancel request, which would end a commit's wait for its standby.
func (s *session) close() { _ = s.PgConn().Conn().Close() }

// query runs statements one by one, and returns the first column of the last one's rows, one a line.
func (s *session) query(statements ...string) (string, error) {
	defer time.AfterFunc(patience/2, s.close).Stop()
	var rows []string
	for _, sql := range statements {
		results, err := s.PgConn().Exec(s.h.ctx, sql).ReadAll()
		if err = cmp.Or(err, s.warning); err != nil {
			return "", fmt.Errorf("%.100s: %w", sql, err)
		}
		rows = nil
		for _, row := range results[len(results)-1].Rows {
			rows = append(rows, string(row[0]))
		}
	}
	return strings.Join(rows, "\n"), nil
}

// query runs statements in a session of their own.
func (h *history) query(to login, statements ...string) (string, error) {
	s, err := h.connect(to)
	if err != nil {
		return "", err
	}
	defer s.close()
	return s.query(statements...)
}

// expect returns an error unless a query returns true.
func (h *history) expect(to login, query string) error {
	got, err := h.query(to, query)
	if err == nil && got != "t" {
		err = fmt.Errorf("%s returns %q", query, got)
	}
	return err
}

// awaitReplay waits until every standby has replayed the primary's WAL so far.
func (h *history) awaitReplay() {
	h.await(recovery, "the standbys to replay", func() error {
		p := h.primary()
		lsn, err := h.query(p.login(dbaRole, "postgres"), "SELECT pg_current_wal_flush_lsn()")
		if err != nil {
			return err
		}
		for _, m := range h.others(p) {
			replayed := func() error {
				return h.expect(m.login(dbaRole, "postgres"), "SELECT pg_last_wal_replay_lsn() >= '"+lsn+"'")
			}
			if err := h.poll(5*time.Second, replayed); err != nil {
				return err
			}
		}
		return nil
	})
}
