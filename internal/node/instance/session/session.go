// Package session opens the agent's connections to the local server, even if users have locked its role or
// database.
package session

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// Sessions opens the agent's connections to the local server.
type Sessions struct {
	*pgenv.Env
	postmaster  *postmaster.Postmaster
	failoverSQL []string // prepared on the spare connection

	Spare  spareSession
	Logins loginState
}

// New does no I/O.
func New(en *pgenv.Env, pm *postmaster.Postmaster, failoverSQL []string) *Sessions {
	return &Sessions{Env: en, postmaster: pm, failoverSQL: failoverSQL}
}

// ConnectTimeout bounds a login.
const ConnectTimeout = 3 * time.Second

const QueryTimeout = 5 * time.Second

// dial opens one session; see connect.
func (ss *Sessions) dial(ctx context.Context, l Login, params []string) (*pgx.Conn, error) {
	s := ss.postmaster.Current()
	if s == nil {
		return nil, postmaster.ErrNotRunning
	}
	path := postmaster.SocketPath(ss.RunDir, ss.Port)
	if !s.Managed {
		path = postmaster.SocketPath(postmaster.SocketOf(ss.DataDir)) // read each time: postmaster.pid may have been incomplete at discovery
	}
	cfg, err := pgsession.Local(path, l.Role, l.Database, pgconf.AgentSettings(ss.Major))
	if err != nil {
		return nil, err
	}
	cfg.ConnectTimeout = ss.Patiently(ConnectTimeout)
	c, err := pgsession.Open(ctx, cfg, params...)
	if err != nil {
		return nil, fmt.Errorf("connect to Postgres at %s: %w", path, ConnectCause(err))
	}
	return c, nil
}

// ConnectCause strips pgx's placeholder address from a connection error.
func ConnectCause(err error) error {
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

// WithNew runs fn on a fresh connection.
func (ss *Sessions) WithNew(ctx context.Context, fn func(*pgx.Conn) error) error {
	c, err := ss.Connect(ctx)
	if err != nil {
		return err
	}
	defer Close(c)
	return fn(c)
}

// Close closes c without waiting for a hung server.
func Close(c *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_ = c.Close(ctx)
}

// Exec runs one statement on a fresh connection.
func (ss *Sessions) Exec(ctx context.Context, sql string, args ...any) error {
	return ss.WithNew(ctx, func(c *pgx.Conn) error {
		_, err := c.Exec(ctx, sql, args...)
		return err
	})
}

// ErrNotListening means that the server is running but has no socket.
var ErrNotListening = errors.New("the server is not listening")

// CannotConnectNow is the SQLSTATE of a server that is starting, recovering or stopping.
const CannotConnectNow = "57P03"
