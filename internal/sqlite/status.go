package sqlite

import (
	"context"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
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
	journal, err := localfile.DownloadJournal(ctx, r, replica.Position{Epoch: s.Epoch, TXID: s.TXID})
	if err != nil {
		return s, err
	}
	lost, err := filetree.Objects{Small: r.Bucket, Large: r.Patient()}.Verify(ctx, journal)
	if len(lost) > 0 {
		s.Healthy, s.Restorable = false, false
		s.Alarms = append(s.Alarms, replica.Alarm{Name: alarm.SQLiteUnrestorable, Message: fmt.Sprintf(
			"a restore would lack %d of the directory's files, such as %q: they are missing or damaged in the bucket, or need an earlier age key", len(lost), lost[0])})
	}
	return s, err
}
