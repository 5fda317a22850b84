package instance

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/catalog"
)

// lockedOut reports whether sessions.connect found no usable login.
func lockedOut(err error) bool { return roleRefused(err) || databaseRefused(err) }

// startPrimary is start for a primary. If users have locked the agent out of every role or
// database, it restores access in single-user mode, which checks neither.
func (lc *lifecycle) startPrimary(ctx context.Context) error {
	if err := lc.start(ctx); err != nil {
		return err
	}
	refused := lc.sessions.withSpare(ctx, func(*pgx.Conn) error { return nil })
	if !lockedOut(refused) {
		return nil
	}
	lc.log.Warn("cannot log in to Postgres, restoring access in single-user mode", "error", refused)
	if err := lc.postmaster.terminate(ctx, fastStopTimeout); err != nil {
		return err
	}
	if err := lc.postmaster.awaitOrphans(ctx); err != nil {
		return err
	}
	if err := lc.singleUser(ctx, catalog.UnlockSQL); err != nil {
		return err
	}
	return lc.start(ctx)
}

// singleUser runs statements, one per line, in the postgres database of a stopped server, and
// creates that database if it is missing. Without statements it only performs crash recovery.
func (en *env) singleUser(ctx context.Context, sql string) error {
	err := en.singleUserIn(ctx, "postgres", sql)
	if err == nil || !strings.Contains(err.Error(), `database "postgres"`) { // single-user mode has no SQLSTATEs; lc_messages is C
		return err
	}
	if sql == "" {
		return en.singleUserIn(ctx, "template0", "")
	}
	if err := en.singleUserIn(ctx, "template0", "CREATE DATABASE postgres TEMPLATE template0\n"); err != nil {
		return err
	}
	return en.singleUserIn(ctx, "postgres", sql)
}
