package replicator

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// watchNeighbours keeps the names of what was written beside a single database in this run, for the heartbeat.
// Nothing waits for it to end, because a neighbour may be a mount that hangs.
func (s *Set) watchNeighbours(ctx context.Context) {
	const (
		minPause, maxPause = 5 * time.Second, 5 * time.Minute
		restFactor         = 1000 // so the search takes a thousandth of the time
	)
	for pause := minPause; wait.Sleep(ctx, pause); {
		began := time.Now()
		s.neighbours.Store(new(layout.WrittenNeighbours(s.Host.Path, s.began, s.Host.Exclude.Match)))
		pause = min(max(restFactor*time.Since(began), minPause), maxPause)
	}
}
