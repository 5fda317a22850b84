package node

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance"
)

// Control is a Platform's access to the running agent.
type Control struct {
	p        *process
	obs      *observations
	store    *stateStore
	inst     *instance.Instance
	reload   *reloader
	roleWake chan struct{}
}

// RoleChanged signals a change of Leadership.
func (c Control) RoleChanged() <-chan struct{} { return c.roleWake }

// Leadership returns the zero value on a standby.
func (c Control) Leadership() Leadership {
	return leadershipOf(c.obs.now().View, c.p.self)
}

// Confirm succeeds if a linearizable read, begun after the call, finds no later primary than t's.
func (c Control) Confirm(ctx context.Context, t Term) error {
	ctx, cancel := context.WithTimeout(ctx, c.store.within)
	defer cancel()
	v, err := c.store.value(ctx)
	if err != nil {
		return err
	}
	now, _, err := unpack(v)
	if err == nil && termOf(now.State) != t {
		err = errors.New("another primary was elected")
	}
	return err
}

// Replicas returns the other members that are streaming and not about to stop.
func (c Control) Replicas() (names []string) {
	for _, n := range c.obs.now().ClusterState.Nodes {
		hb := c.obs.heard(n.ID)
		if !n.Witness && hb.Healthy && !hb.Leading && !hb.NotStreaming && !hb.Draining && time.Since(hb.at) < 2*c.p.timing.Suspect {
			names = append(names, string(n.ID))
		}
	}
	return names
}

// Alarms returns the agent's alarm board.
func (c Control) Alarms() *alarm.Board { return c.p.board }

// Reload does what `holdfast config reload` does.
func (c Control) Reload(ctx context.Context) error {
	_, err := c.reload.reload(ctx)
	return err
}

// EnsureApp calls instance.Instance.EnsureApp. This node must be the primary.
func (c Control) EnsureApp(ctx context.Context, app instance.App) error {
	return c.inst.EnsureApp(ctx, app)
}
