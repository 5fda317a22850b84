package node

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/store"
)

// control implements orchestrator.Control.
type control struct {
	p        *process.Process
	obs      *observe.Observations
	store    *store.Store
	inst     *instance.Instance
	reload   *reloader
	roleWake chan struct{}
}

func (c control) RoleChanged() <-chan struct{} { return c.roleWake }

func (c control) Leadership() orchestrator.Leadership {
	return orchestrator.LeadershipOf(c.obs.Latest().View, c.p.Self)
}

func (c control) Confirm(ctx context.Context, t orchestrator.Term) error {
	now, err := readState(ctx, c.store)
	if err == nil && orchestrator.TermOf(now) != t {
		err = errors.New("another primary was elected")
	}
	return err
}

// readState is a linearizable read of the cluster state.
func readState(ctx context.Context, s *store.Store) (cluster.ClusterState, error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	v, err := s.ReadValue(ctx)
	if err != nil {
		return cluster.ClusterState{}, err
	}
	now, _, err := store.Decode(v)
	return now.State, err
}

func (c control) Replicas() (names []string) {
	for _, n := range c.obs.Latest().ClusterState.Nodes {
		hb := c.obs.LastHeartbeat(n.ID)
		if !n.Witness && hb.Healthy && !hb.Leading && !hb.NotStreaming && !hb.Draining && time.Since(hb.At) < 2*c.p.Timing.Suspect {
			names = append(names, string(n.ID))
		}
	}
	return names
}

func (c control) SilentMembers() (names []string) {
	state := c.obs.Latest().ClusterState
	for _, h := range c.p.Roster.Current().Hosts {
		n, listed := state.Node(h.Name)
		leaving := n.Leaving || !listed && len(state.Nodes) > 0
		if h.Name != c.p.Self && !leaving && time.Since(c.obs.LastHeartbeat(h.Name).At) > 2*c.p.Timing.Suspect {
			names = append(names, string(h.Name))
		}
	}
	return names
}

func (c control) Alarms() *alarm.Board { return c.p.Alarms }

func (c control) Reload(ctx context.Context) error {
	_, err := c.reload.reload(ctx)
	return err
}

func (c control) SetReplication(ctx context.Context, mode string, k int) error {
	var to *cluster.Mode
	if mode != "" {
		to = new(process.ModeOf(mode))
	}
	_, err := c.store.Update(ctx, func(r *cluster.ClusterState) error {
		return process.Refusal(change.Set(r, to, k, nil, c.p.Roster.Current()))
	})
	return err
}

func (c control) EnsureApp(ctx context.Context, app databases.App) error {
	return c.inst.EnsureApp(ctx, app)
}
