package instance

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// sessions opens the agent's connections to the local server.
type sessions struct {
	*env
	postmaster  *postmaster
	failoverSQL []string // prepared on the spare connection

	spare  spareSession
	logins loginState
}

// newSessions does no I/O.
func newSessions(en *env, pm *postmaster, failoverSQL []string) *sessions {
	return &sessions{env: en, postmaster: pm, failoverSQL: failoverSQL}
}

// connectTimeout bounds a login.
const connectTimeout = 3 * time.Second

const queryTimeout = 5 * time.Second

// dial opens one session; see connect.
func (ss *sessions) dial(ctx context.Context, l login, params []string) (*pgx.Conn, error) {
	s := ss.postmaster.current()
	if s == nil {
		return nil, errNotRunning
	}
	path := socketPath(ss.cfg.RunDir, ss.cfg.Port)
	if !s.managed {
		path = socketPath(socketOf(ss.cfg.DataDir)) // read each time: postmaster.pid may have been incomplete at discovery
	}
	cfg, err := pgsession.Local(path, l.role, l.database, agentSettings(ss.major))
	if err != nil {
		return nil, err
	}
	cfg.ConnectTimeout = ss.patiently(connectTimeout)
	c, err := pgsession.Open(ctx, cfg, params...)
	if err != nil {
		return nil, fmt.Errorf("connect to Postgres at %s: %w", path, connectCause(err))
	}
	return c, nil
}

// connectCause strips pgx's placeholder address from a connection error.
func connectCause(err error) error {
	var pg *pgconn.PgError
	var op *net.OpError
	switch {
	case errors.As(err, &pg):
		return pg
	case errors.As(err, &op):
		return op.Err
	}
	if inner := errors.Unwrap(err); inner != nil {
		return inner
	}
	return err
}

// withNew runs fn on a fresh connection.
func (ss *sessions) withNew(ctx context.Context, fn func(*pgx.Conn) error) error {
	c, err := ss.connect(ctx)
	if err != nil {
		return err
	}
	defer closeConn(c)
	return fn(c)
}

// closeConn closes c without waiting for a hung server.
func closeConn(c *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_ = c.Close(ctx)
}

// exec runs one statement on a fresh connection.
func (ss *sessions) exec(ctx context.Context, sql string, args ...any) error {
	return ss.withNew(ctx, func(c *pgx.Conn) error {
		_, err := c.Exec(ctx, sql, args...)
		return err
	})
}

func sqlState(err error) string {
	var pg *pgconn.PgError
	if errors.As(err, &pg) {
		return pg.Code
	}
	return ""
}

// errNotListening means that the server is running but has no socket.
var errNotListening = errors.New("the server is not listening")

// cannotConnectNow is the SQLSTATE of a server that is starting, recovering or stopping.
const cannotConnectNow = "57P03"
