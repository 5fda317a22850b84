// Package pgsession opens holdfast's own sessions on a Postgres server, so that no setting of the
// cluster, a database or a role changes how they behave.
package pgsession

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// placeholder is parsed once, because pgx looks for a user's own files each time.
var placeholder = sync.OnceValues(func() (*pgx.ConnConfig, error) {
	return pgx.ParseConfig("host=/nowhere port=1 sslmode=disable user=nobody target_session_attrs=any")
})

// Config returns a login without a password or an address, which the caller sets.
func Config(role, database string, s Settings) (*pgx.ConnConfig, error) {
	parsed, err := placeholder()
	if err != nil {
		return nil, fmt.Errorf("read the PG environment variables: %w", err)
	}
	cfg := s.For(parsed)
	cfg.User, cfg.Database, cfg.Password, cfg.Fallbacks, cfg.TLSConfig = role, database, "", nil, nil
	return cfg, nil
}

// Local returns a login on a Unix socket.
func Local(socket, role, database string, s Settings) (*pgx.ConnConfig, error) {
	cfg, err := Config(role, database, s)
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}
	return cfg, nil
}

// For returns a copy of cfg that has only these settings.
func (s Settings) For(cfg *pgx.ConnConfig) *pgx.ConnConfig {
	cfg = cfg.Copy()
	cfg.RuntimeParams = s.With()
	return cfg
}

// Major returns the major version of a session's server.
func Major(c *pgx.Conn) (major int) {
	_, _ = fmt.Sscanf(c.PgConn().ParameterStatus("server_version"), "%d", &major)
	return major
}

var logins atomic.Int64

// Logins returns the number of calls of Open, so that a diagnosis can tell this process's logins from those of clients.
func Logins() int64 { return logins.Load() }

const undefinedObject = "42704"

// Open logs in with the settings of cfg and these names and values. cfg comes from this package, or
// from a session that it opened. Any other gets the settings of AnyRole.
func Open(ctx context.Context, cfg *pgx.ConnConfig, changes ...string) (*pgx.Conn, error) {
	s := Settings(cfg.RuntimeParams)
	if _, pinned := s["statement_timeout"]; !pinned {
		s = merge(0, AnyRole(0), s)
	}
	s = s.With(changes...)
	logins.Add(1)
	c, err := pgx.ConnectConfig(ctx, s.For(cfg))
	for _, older := range []int{16, 13} { // the version was unknown, or another than expected
		e, refused := errors.AsType[*pgconn.PgError](err)
		if known := merge(older, s); refused && e.Code == undefinedObject && len(known) < len(s) {
			s = known
			c, err = pgx.ConnectConfig(ctx, s.For(cfg))
		}
	}
	return c, err
}

// OpenIn is Open for another database.
func OpenIn(ctx context.Context, cfg *pgx.ConnConfig, database string, changes ...string) (*pgx.Conn, error) {
	cfg = cfg.Copy()
	cfg.Database = database
	return Open(ctx, cfg, changes...)
}

// OpenForeign is for a server that is not ours. It applies s after the login, because a proxy in
// front of that server may refuse or drop startup parameters.
func OpenForeign(ctx context.Context, cfg *pgx.ConnConfig, s Settings) (*pgx.Conn, error) {
	c, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if _, err := c.PgConn().Exec(ctx, s.SQL()).ReadAll(); err != nil {
		_ = c.Close(ctx)
		return nil, err
	}
	return c, nil
}
