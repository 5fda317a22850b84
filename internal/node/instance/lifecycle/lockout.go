package lifecycle

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/catalog"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
)

// StartPrimary is start for a primary. If users have locked the agent out of every role or
// database, it restores access in single-user mode, which checks neither.
func (lc *Lifecycle) StartPrimary(ctx context.Context) error {
	if err := lc.start(ctx); err != nil {
		return err
	}
	refused := lc.sessions.WithSpare(ctx, func(*pgx.Conn) error { return nil })
	if !session.LockedOut(refused) {
		return nil
	}
	if err := lc.postmaster.Terminate(ctx, postmaster.FastStopTimeout); err != nil {
		return err
	}
	if err := lc.postmaster.AwaitOrphans(ctx); err != nil {
		return err
	}
	if err := datadir.CheckSharedCatalogs(lc.DataDir); err != nil {
		return fmt.Errorf("cannot log in to Postgres (%w): %w: promote a standby, or restore a backup", refused, err)
	}
	lc.Log.Warn("cannot log in to Postgres, restoring access in single-user mode", "error", refused)
	if err := postmaster.SingleUser(ctx, lc.Env, catalog.UnlockSQL); err != nil {
		return err
	}
	return lc.start(ctx)
}
