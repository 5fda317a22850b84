package pg

import (
	"context"
	"errors"
	"net/url"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/lab/driver"
	"github.com/holdfast-db/holdfast/internal/lab/history"
)

// ApplicationName is the engine that uses pgx as an application does: one address, default settings
// and no deadline. Its options are added to the connection string.
const ApplicationName = "pgx"

// ApplicationEngine returns that engine. The server must have lc_messages = C.
func ApplicationEngine() driver.Engine {
	return driver.Engine{Name: ApplicationName, New: func(cfg *driver.Config) (driver.Dialer, error) {
		if len(cfg.Targets) != 1 || cfg.User == "" || cfg.Database == "" {
			return nil, errors.New(`the engine pgx needs "user", "database" and exactly one target`)
		}
		options := url.Values{}
		for key, value := range cfg.Options {
			options.Set(key, value)
		}
		dsn := url.URL{Scheme: "postgres", User: url.UserPassword(cfg.User, cfg.Password), Host: cfg.Targets[0], Path: cfg.Database, RawQuery: options.Encode()}
		parsed, err := pgx.ParseConfig(dsn.String())
		return application{newDialer(cfg), parsed}, err
	}}
}

type application struct {
	statements *dialer
	config     *pgx.ConnConfig
}

func (application) IsApplication() {}

func (a application) Dial(ctx context.Context, _ string) (driver.Client, error) {
	c, config := &applicationClient{statements: a.statements}, a.config.Copy()
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		c.syncCancelled = c.syncCancelled || isSyncCancelled(n.SeverityUnlocalized, n.Message)
	}
	var err error
	if c.conn, err = pgx.ConnectConfig(ctx, config); err != nil {
		return nil, serverError(err)
	}
	return c, nil
}

type applicationClient struct {
	statements    *dialer
	conn          *pgx.Conn
	syncCancelled bool
}

func (c *applicationClient) Probe(context.Context) error { return nil }

// Write cannot tell whether an error came from the commit, so it refuses only where neither
// could have committed. Like a pool, it discards the connection after any error.
func (c *applicationClient) Write(row *driver.Row, _ time.Duration) driver.Result {
	c.syncCancelled = false
	tag, err := c.conn.Exec(context.Background(), c.statements.insert, int64(row.ID), int32(row.Writer), int64(row.RetryOf), row.Payload)
	server, _ := errors.AsType[*pgconn.PgError](err)
	switch {
	case server != nil && server.SeverityUnlocalized == "ERROR" && (rulesOut(server.Code, true) || strings.HasPrefix(server.Code, "25")):
		return driver.Result{Outcome: history.Refused, Code: server.Code}
	case err != nil:
		return driver.Result{Outcome: history.Unknown, Code: driver.ErrorCode(serverError(err))}
	case c.syncCancelled:
		return driver.Result{Outcome: history.Unknown, Code: codeSyncCancelled, Usable: true}
	case tag.RowsAffected() != 1:
		return driver.Result{Outcome: history.Unknown, Code: codeNoRow}
	}
	return driver.Result{Outcome: history.Acked, Usable: true}
}

func (c *applicationClient) Read(id uint64, _ time.Duration) (bool, error) {
	tag, err := c.conn.Exec(context.Background(), c.statements.read, int64(id))
	return tag.RowsAffected() > 0, serverError(err)
}

func (c *applicationClient) Close() { _ = c.conn.PgConn().Conn().Close() }
