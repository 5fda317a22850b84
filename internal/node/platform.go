package node

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance"
)

// Alarms that a Platform raises.
var (
	AlarmServiceUpdate = alarm.Define("service-update")
	AlarmAppRole       = alarm.Define("app-role")
	AlarmNotifySecret  = alarm.Define("notify-secret")
)

// Platform connects the agent to an orchestrator. It takes no part in elections.
type Platform interface {
	// Resolve returns the host:port to dial for a member's address. It must not block.
	Resolve(address string) string
	// Contacts returns the agent addresses of pods or hosts whose member list may differ from node.yaml.
	Contacts() map[cluster.NodeID]string
	// CheckBootstrap returns why members that are all empty must not create a cluster now.
	CheckBootstrap(ctx context.Context) error
	// Run routes clients until ctx ends.
	Run(ctx context.Context, agent Control)
	// PrimaryReady reports whether clients can use this node while it accepts writes.
	PrimaryReady() bool
}

type plainHost struct{}

func (plainHost) Resolve(address string) string        { return address }
func (plainHost) Contacts() map[cluster.NodeID]string  { return nil }
func (plainHost) CheckBootstrap(context.Context) error { return nil }
func (plainHost) Run(context.Context, Control)         {}
func (plainHost) PrimaryReady() bool                   { return true }

// Control is a Platform's access to the running agent.
type Control struct {
	p        *process
	obs      *observations
	store    *stateStore
	inst     *instance.Instance
	reload   *reloader
	roleWake chan struct{}
}

// Term identifies one primary's time in office.
type Term struct {
	Generation uint64 // see cluster.Membership
	Epoch      cluster.Epoch
}

func termOf(r cluster.ClusterState) Term { return Term{r.Membership.Generation, r.Named} }

// Leadership is what a node knows of its own term. A deposed primary may not know yet; see Confirm.
type Leadership struct {
	Term
	Elected bool // it is the primary, or is being promoted and rejects clients meanwhile
	Open    bool // it accepts writes
}

func leadershipOf(v cluster.View, self cluster.NodeID) Leadership {
	if !v.Primary || v.ClusterState.Primary.Node != self {
		return Leadership{}
	}
	return Leadership{Term: termOf(v.ClusterState), Elected: true, Open: v.Open}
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
