package sqlite

import (
	"context"
	"time"

	sqlitedriver "github.com/holdfast-db/holdfast/internal/lab/driver/sqlite"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

func syncKind() setup.Kind {
	k := runKind("holdfast-sqlite-sync", "holdfast-sqlite-auto with POST /sync after each commit", func() setup.System { return synced{lossless{newAsynchronous()}} })
	k.Faults = append(k.Faults, setup.PartitionTakeover)
	return k
}

// Controls returns the negative controls of holdfast-sqlite-sync and holdfast-sqlite-standby.
func Controls() []setup.Kind {
	k := runKind("holdfast-sqlite-nosync", "negative control: holdfast-sqlite-sync without the sync", func() setup.System { return lossless{newAsynchronous()} })
	k.Faults, k.Control = syncKind().Faults, true
	return []setup.Kind{k, ungatedKind()}
}

// lossless promises to lose nothing, which only a writer that syncs can rely on.
type lossless struct{ automatic }

func (lossless) Promise(setup.Fault) setup.Bound { return setup.Bound{Lose: result.LoseNothing} }

// synced has a writer that acknowledges a commit only after POST /sync.
type synced struct{ lossless }

func (s synced) Endpoint() setup.Endpoint {
	e := s.primary.Endpoint()
	e.Options[sqlitedriver.SyncURL], e.Login.Password = "http://"+listenAddress(s.primary)+"/sync", s.token
	return e
}

// Restore also starts holdfast on the restored host, because no write is acknowledged without it.
func (s synced) Restore(ctx context.Context) (time.Duration, error) {
	took, err := s.replicated.Restore(ctx)
	if err != nil {
		return took, err
	}
	if err := s.leadAlone(ctx); err != nil {
		return took, err
	}
	return took, s.awaitApplication(ctx, s.primary)
}
