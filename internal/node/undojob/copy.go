package undojob

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/postgres/diskguard"
	"github.com/holdfast-db/holdfast/internal/postgres/dumptoc"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/undo"
)

// restoreCopy makes a copy in a new directory below the worker's own. No rollback, branch or backup looks there.
func (w *worker) restoreCopy(ctx context.Context, target archiveapi.Target, omit func(database, file uint32) bool) (undo.Copy, error) {
	dir, err := os.MkdirTemp(w.Dir, "copy-")
	if err != nil {
		return undo.Copy{}, fmt.Errorf("create a directory for the copy: %w", err)
	}
	if err := os.Chmod(dir, 0o755); err != nil { // for the Postgres user; the data directory is private
		return undo.Copy{}, err
	}
	o := w.RestoreOptions()
	o.Dir, o.Target, o.Progress = filepath.Join(dir, "data"), target, w.progress
	c, err := restore.Scratch(ctx, w.archive, o, func(f restore.File) bool { return omit(f.Database, f.Number) })
	if err != nil {
		return undo.Copy{}, err // the agent removes the directory
	}
	remove := func() {
		c.Kill()
		_ = os.RemoveAll(dir)
	}
	if left := c.Losses.Except(w.order.AcceptLoss); len(left) > 0 {
		remove()
		return undo.Copy{}, undo.Refusal(fmt.Sprintf("%s To go on, add --accept-loss %s", left[0].Text, left.Names()))
	}
	return undo.Copy{Server: dumptoc.Server{Install: c.Install, SocketDir: c.SocketDir}, LastCommit: c.LastCommit, Remove: remove,
		IsOmitted: func(database, file uint32) bool { return c.Omitted[restore.File{Database: database, Number: file}] },
		Connect:   func(ctx context.Context, database uint32) (*pgx.Conn, error) { return connectToCopy(ctx, c, database) },
	}, nil
}

// connectToCopy opens any database for OID 0. In another, it first removes what would block a reader or show in a dump.
func connectToCopy(ctx context.Context, c *restore.ScratchCopy, database uint32) (*pgx.Conn, error) {
	login, err := c.Login(pgname.RoleAgent, "", pgsession.Superuser(c.Install.Major()))
	if err != nil {
		return nil, err
	}
	first, err := openAnyDatabase(ctx, login)
	if err != nil || database == 0 {
		return first, err
	}
	defer first.Close(ctx) //nolint:errcheck // every statement has returned
	var name string
	err = first.QueryRow(ctx, "UPDATE pg_database SET datallowconn = true, datconnlimit = CASE datconnlimit WHEN 0 THEN -1 ELSE datconnlimit END WHERE oid = $1 RETURNING datname::text", database).Scan(&name)
	if err != nil {
		return nil, fmt.Errorf("open the database with OID %d: %w", database, err)
	}
	conn, err := pgsession.OpenIn(ctx, login, name)
	if err != nil {
		return nil, err
	}
	rows, _ := conn.Query(ctx, "SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts WHERE database = current_database()") // CollectRows returns the error
	statements, err := pgx.CollectRows(rows, pgx.RowTo[string])
	for _, sql := range append(statements, diskguard.RemoveSQL("true")) {
		if err == nil {
			_, err = conn.Exec(ctx, sql)
		}
	}
	if err != nil {
		_ = conn.Close(ctx)
		return nil, fmt.Errorf("prepare the copy: %w", err)
	}
	return conn, nil
}

func openAnyDatabase(ctx context.Context, login *pgx.ConnConfig) (c *pgx.Conn, err error) {
	for _, database := range []string{"postgres", "template1"} { // either may have been dropped
		if c, err = pgsession.OpenIn(ctx, login, database); err == nil {
			break
		}
	}
	return c, err
}
