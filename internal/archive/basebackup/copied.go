package basebackup

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// The WAL of a database's move, or of a new database with the strategy file_copy, only says to copy files.
// If the server deletes those before the backup has read them, replay makes a database of nothing.

// errSourceGone means that another backup can succeed.
var errSourceGone = errors.New("take another")

// checkCopies fails if replay would copy a database that was moved or dropped during the backup. It reads
// the WAL only if a database's catalog row has changed. archived may be nil.
func (s *session) checkCopies(ctx context.Context, archived archivedWAL) error {
	changed := map[uint32]xlog.Relation{}
	for key, before := range s.expected {
		if key.Database != 0 && s.remaining[key] != before {
			changed[key.Database] = key
		}
	}
	if len(changed) == 0 {
		return nil
	}
	var gone string
	err := s.scanOwnWAL(ctx, archived, func(r xlog.Record) error {
		from, to, copies := r.CopiesDatabase()
		key, hasChanged := changed[from]
		_, remains := s.remaining[key]
		if copies && hasChanged && (from == to || !remains) {
			gone = s.expected[key].description
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("a database was changed during the backup, and the WAL does not show how (%w): %w", err, errSourceGone)
	}
	if gone != "" {
		return fmt.Errorf("%s was moved to another tablespace, or copied and dropped, during the backup: %w", gone, errSourceGone)
	}
	return nil
}
