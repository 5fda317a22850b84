package restore

import (
	"context"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// lose records a loss. It is a warning too.
func (j *job) lose(kind archiveapi.LossKind, format string, args ...any) {
	j.warn(format, args...)
	j.result.Losses = append(j.result.Losses, archiveapi.Loss{Kind: kind, Text: fmt.Sprintf(format, args...)})
}

// forkAfter returns where the archive's highest timeline has left the catalog's, or 0 if that is unknown.
func forkAfter(ctx context.Context, a *archive.Archive, c *archive.Catalog) xlog.LSN {
	if c.WAL.HighestTimeline() <= c.Timeline() {
		return 0
	}
	later, _ := a.ReadHistory(ctx, c.WAL.HighestTimeline()) // one that cannot be read proves nothing
	for i := 1; i < len(later); i++ {
		if later[i-1].Timeline == c.Timeline() {
			return xlog.LSN(later[i].Fork)
		}
	}
	return 0
}
