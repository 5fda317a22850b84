package instance

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/catalog"
)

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
	if err := lc.postmaster.terminate(ctx, fastStopTimeout); err != nil {
		return err
	}
	if err := lc.postmaster.awaitOrphans(ctx); err != nil {
		return err
	}
	if err := checkSharedCatalogs(lc.cfg.DataDir); err != nil {
		return fmt.Errorf("cannot log in to Postgres (%w): %w: promote a standby, or restore a backup", refused, err)
	}
	lc.log.Warn("cannot log in to Postgres, restoring access in single-user mode", "error", refused)
	if err := singleUser(ctx, lc.env, catalog.UnlockSQL); err != nil {
		return err
	}
	return lc.start(ctx)
}
