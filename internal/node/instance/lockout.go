package instance

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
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

// hasZeroedCatalog reports whether a standby refuses logins because of damage. The page check
// cannot find that out, since it needs a login.
func (mo *monitor) hasZeroedCatalog(s *server) bool {
	if s.zeroed.Load() == nil {
		z, zeroed := errors.AsType[zeroedError](checkSharedCatalogs(mo.cfg.DataDir))
		if s.zeroed.Store(&zeroed); zeroed {
			mo.log.Error("this standby needs a rebuild", "error", z)
			if mo.zeroed != nil {
				mo.zeroed(z.file, z.block)
			}
		}
	}
	return *s.zeroed.Load()
}

type zeroedError struct {
	file  string
	block uint32
}

func (z zeroedError) Error() string { return fmt.Sprintf("block %d of %s is zeroed", z.block, z.file) }

// checkSharedCatalogs refuses a zeroed page among the roles and databases. A new row would reuse it,
// and the WAL record for that would replace the standbys' good copies. Zeroed pages at the end of a
// file are left by a crash while it was extended.
func checkSharedCatalogs(dataDir string) error {
	entries, err := os.ReadDir(filepath.Join(dataDir, "global"))
	if err != nil {
		return err
	}
	for _, e := range entries {
		if _, err := strconv.ParseUint(e.Name(), 10, 32); err != nil {
			continue
		}
		file, err := os.ReadFile(filepath.Join(dataDir, "global", e.Name()))
		if err != nil {
			return err
		}
		used := len(bytes.TrimRight(file, "\x00"))
		for at := 0; at+catalogPage <= len(file) && (at == 0 || at < used); at += catalogPage {
			if len(bytes.TrimRight(file[at:at+catalogPage], "\x00")) == 0 {
				return zeroedError{"global/" + e.Name(), uint32(at / catalogPage)}
			}
		}
	}
	return nil
}

// catalogPage is Postgres's default block size.
const catalogPage = 8192

// singleUser runs statements, one per line, in the postgres database of a stopped server, and
// creates that database if it is missing. Without statements it only performs crash recovery.
func singleUser(ctx context.Context, en *env, sql string) error {
	err := singleUserIn(ctx, en, "postgres", sql)
	if err == nil || !strings.Contains(err.Error(), `database "postgres"`) { // single-user mode has no SQLSTATEs; lc_messages is C
		return err
	}
	if sql == "" {
		return singleUserIn(ctx, en, "template0", "")
	}
	if err := singleUserIn(ctx, en, "template0", "CREATE DATABASE postgres TEMPLATE template0\n"); err != nil {
		return err
	}
	return singleUserIn(ctx, en, "postgres", sql)
}
