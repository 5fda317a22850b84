package restore

import (
	"context"
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// SequencesAfter returns what sequences have logged on the newest timeline since it left the state
// at a location. Only the WAL knows how far a sequence got before it was dropped or restarted.
func SequencesAfter(ctx context.Context, a *archive.Archive, at archiveapi.Location, progress archive.ProgressFunc) (xlog.SequenceLogs, error) {
	c, err := a.Load(ctx, 0)
	if err != nil {
		return nil, err
	}
	present, then := c.WAL.History, c.WAL.History.Before(at.Stop)
	if then.Timeline() != at.Timeline { // a rollback has given the location up
		other, err := a.Load(ctx, at.Timeline)
		if err != nil {
			return nil, err
		}
		then = other.WAL.History
	}
	from := at.Stop
	for _, b := range slices.Backward(then) {
		if end := present.End(b.Timeline); end != 0 {
			from = min(from, end, then.End(b.Timeline))
			break
		}
	}
	logs := xlog.SequenceLogs{}
	err = Records(ctx, c, c.WAL.Segment(from).Start, c.WAL.End, progress, func(r xlog.Record) bool {
		if r.End > from {
			logs.Add(r)
		}
		return true
	})
	return logs, err
}
