package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/postgres/explain"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// indexLink connects `holdfast indexes` to the cluster.
type indexLink struct {
	*historyLink
	server indexes.Server // without a Ledger on a witness
}

const (
	// The counters of indexes are read this often, or less often if that would take over 0.2 % of the time.
	countInterval = 5 * time.Minute
	// surveyTimeout bounds one member's survey. The standbys answer before the primary is asked.
	surveyTimeout = 25 * time.Second
)

func newIndexLink(h *historyLink, inst *instance.Instance) *indexLink {
	if inst == nil {
		return &indexLink{historyLink: h}
	}
	members := func() string {
		list := h.Roster.Current()
		return fmt.Sprintf("%d.%d", list.Generation, list.Version)
	}
	ledger := indexes.NewLedger(filepath.Join(h.Config.State, "index-usage.json"), members, h.Log)
	return &indexLink{h, indexes.Server{Name: string(h.Self), Connect: inst.ConnectTo, Planner: awaitPlanner, Ledger: ledger}}
}

// awaitPlanner waits for a moment, because the history may be planning statements.
func awaitPlanner(ctx context.Context, admin *pgx.Conn, database, role string) (*explain.Session, error) {
	for deadline := time.Now().Add(2 * time.Second); ; {
		s, err := explain.Open(ctx, admin, database, role)
		if !errors.Is(err, explain.ErrBusy) || time.Now().After(deadline) || !wait.Sleep(ctx, 100*time.Millisecond) {
			return s, err
		}
	}
}

// count keeps the counters until ctx ends.
func (x *indexLink) count(ctx context.Context) {
	var next time.Time
	for pulse.Sleep(ctx, 5*time.Second) {
		began := time.Now()
		if !x.serving() || began.Before(next) {
			continue
		}
		if _, err := x.serve(ctx, cluster.Identity{}, indexes.Request{}); err != nil {
			x.Log.Debug("cannot read the counters of indexes", "error", err)
		}
		next = began.Add(min(max(countInterval, 500*time.Since(began)), time.Hour))
	}
}

func (x *indexLink) serve(ctx context.Context, _ cluster.Identity, q indexes.Request) (indexes.Survey, error) {
	if x.server.Ledger == nil || !x.serving() {
		return indexes.Survey{}, errors.New("its Postgres serves no clients")
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	return x.server.Survey(ctx, q)
}

func (x *indexLink) ask(ctx context.Context, member cluster.NodeID, q indexes.Request) (s indexes.Survey) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	var err error
	if member == x.Self {
		s, err = x.serve(ctx, cluster.Identity{}, q)
	} else {
		err = x.client.Post(ctx, member, indexes.Path, q, &s)
	}
	if errors.Is(err, errors.ErrUnsupported) {
		err = errors.New("its holdfast is too old")
	}
	if err != nil {
		return indexes.Survey{Server: string(member), Error: api.ShortError(err)}
	}
	return s
}

// serveAdmin has the primary judge its own statements and those of the standbys.
func (x *indexLink) serveAdmin(ctx context.Context, _ struct{}) indexes.Report {
	primary := x.obs.Latest().ClusterState.Primary.Node
	members := slices.DeleteFunc(slices.Clone(x.Roster.Current().Hosts), func(m cluster.Host) bool { return m.Witness })
	surveys := make([]indexes.Survey, len(members))
	var asking sync.WaitGroup
	for i, m := range members {
		if m.Name != primary {
			asking.Go(func() { surveys[i] = x.ask(ctx, m.Name, indexes.Request{Statements: true}) })
		}
	}
	asking.Wait()
	if i := slices.IndexFunc(members, func(m cluster.Host) bool { return m.Name == primary }); i >= 0 {
		surveys[i] = x.ask(ctx, primary, indexes.FindingsWith(surveys))
	}
	return indexes.Combine(time.Now(), surveys...)
}
