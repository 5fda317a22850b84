// Package sqlite is the driver's SQLite client, and the other work on a database file
// that must run on the file's host.
package sqlite

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"github.com/holdfast-db/holdfast/internal/lab/driver"
	"github.com/holdfast-db/holdfast/internal/lab/history"
)

// Name is the engine's name in a driver's configuration.
const Name = "sqlite"

// Synchronous is the option for PRAGMA synchronous: Full (the default) or Normal.
const (
	Synchronous = "synchronous"
	Full        = "FULL"
	Normal      = "NORMAL"
)

// Engine returns the SQLite engine. Its target is the absolute path of an existing database.
func Engine() driver.Engine {
	return driver.Engine{Name: Name, New: func(cfg *driver.Config) (driver.Dialer, error) {
		d := dialer{table: quote(cfg.Table), synchronous: cmp.Or(cfg.Options[Synchronous], Full), busyMs: cfg.WriteTimeoutMs}
		if d.synchronous != Full && d.synchronous != Normal {
			return nil, fmt.Errorf("option %s is %q: use %s or %s", Synchronous, d.synchronous, Full, Normal)
		}
		if len(cfg.Targets) != 1 || !filepath.IsAbs(cfg.Targets[0]) {
			return nil, errors.New(`"targets" must be the absolute path of one database`)
		}
		if cfg.Options[SyncURL] != "" {
			return newSyncDialer(d, cfg)
		}
		return d, nil
	}}
}

func quote(identifier string) string { return `"` + strings.ReplaceAll(identifier, `"`, `""`) + `"` }

// open returns a pool of one connection. mode is ro, rw or rwc.
func open(file, mode string, busyMs int64, synchronous string) (*sql.DB, error) {
	query := url.Values{"mode": {mode}, "_pragma": {fmt.Sprintf("busy_timeout(%d)", busyMs)}}
	if synchronous != "" {
		query.Add("_pragma", "synchronous("+synchronous+")")
	}
	db, err := sql.Open("sqlite", (&url.URL{Scheme: "file", Path: file, RawQuery: query.Encode()}).String())
	if err == nil {
		db.SetMaxOpenConns(1)
	}
	return db, err
}

// resultCode returns SQLite's primary result code, or 0 for any other error.
func resultCode(err error) int {
	if e, ok := errors.AsType[*sqlite.Error](err); ok {
		return e.Code() & 0xff
	}
	return 0
}

func historyCode(err error) string { return "sqlite-" + strconv.Itoa(resultCode(err)) }

func driverError(err error) error {
	if resultCode(err) == 0 {
		return err
	}
	return &driver.Error{Code: historyCode(err), Message: err.Error()}
}

type dialer struct {
	table, synchronous string
	busyMs             int64
}

func (d dialer) Dial(_ context.Context, target string) (driver.Client, error) {
	db, err := open(target, "rw", d.busyMs, d.synchronous)
	return &client{db: db, table: d.table}, err
}

// client applies the write timeout only to waits for locks: a flush cannot be interrupted.
type client struct {
	db     *sql.DB
	table  string
	insert *sql.Stmt
}

func (c *client) Probe(ctx context.Context) (err error) {
	if _, err := c.Read(0, 0); err != nil {
		return err
	}
	c.insert, err = c.db.PrepareContext(ctx, "INSERT INTO "+c.table+" (id, writer, retry_of, payload) VALUES (?, ?, ?, ?)")
	return driverError(err)
}

func (c *client) Write(row *driver.Row, _ time.Duration) driver.Result {
	_, err := c.insert.ExecContext(context.Background(), int64(row.ID), row.Writer, int64(row.RetryOf), row.Payload)
	if err == nil {
		return driver.Result{Outcome: history.Acked, Usable: true}
	}
	switch resultCode(err) {
	case sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CONSTRAINT:
		return driver.Result{Outcome: history.Refused, Code: historyCode(err), Usable: true}
	}
	// After an I/O error or a full disk, the commit frame may be in the WAL.
	return driver.Result{Outcome: history.Unknown, Code: historyCode(err)}
}

func (c *client) Read(id uint64, _ time.Duration) (found bool, err error) {
	err = c.db.QueryRowContext(context.Background(), "SELECT EXISTS (SELECT 1 FROM "+c.table+" WHERE id = ?)", int64(id)).Scan(&found)
	return found, driverError(err)
}

func (c *client) Close() { _ = c.db.Close() }
