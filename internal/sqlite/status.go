package sqlite

import (
	"context"
	"fmt"
	"os"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Status is Replica.Status. With verify, it also reads the files of a directory that are not databases.
func Status(ctx context.Context, r *replica.Replica, verify bool) (replica.Status, error) {
	s, err := r.Status(ctx, verify)
	if err != nil || !verify || !s.Restorable {
		return s, err
	}
	e, err := r.Epoch(ctx, s.Epoch)
	if err != nil || !e.Directory {
		return s, err
	}
	journal, err := downloadJournal(ctx, r, replica.Position{Epoch: s.Epoch, TXID: s.TXID})
	if err != nil {
		return s, fmt.Errorf("read the list of files: %w", err)
	}
	lost, err := filetree.Objects{Small: r.Bucket, Large: r.Patient()}.Verify(ctx, journal)
	if len(lost) > 0 {
		s.Healthy, s.Restorable = false, false
		s.Alarms = append(s.Alarms, replica.Alarm{Name: alarm.SQLiteUnrestorable, Message: fmt.Sprintf(
			"a restore would lack %d of the directory's files, such as %q: they are missing or damaged in the bucket, or need an earlier age key", len(lost), lost[0])})
	}
	return s, err
}

// downloadJournal restores a directory's catalog to a temporary file.
func downloadJournal(ctx context.Context, r *replica.Replica, p replica.Position) (filetree.Journal, error) {
	file, err := os.CreateTemp("", "holdfast-catalog-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.Remove(file.Name()) }()
	defer file.Close()
	if err := r.Restore(ctx, p, dbfile.NewImage(file), func(error) {}); err != nil { // Replica.Status reports damage
		return nil, err
	}
	rows, err := dbfile.ReadJournal(ctx, file.Name(), 0)
	if err != nil {
		return nil, err
	}
	journal := filetree.Journal{}
	return journal, journal.Add(rows)
}
