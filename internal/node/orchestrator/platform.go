// Package orchestrator defines what the agent and an orchestrator such as Kubernetes may ask of each other.
package orchestrator

import (
	"context"
	"net/netip"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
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

// PlainHost is the Platform of a host without an orchestrator.
type PlainHost struct{}

func (PlainHost) Resolve(address string) string        { return address }
func (PlainHost) Contacts() map[cluster.NodeID]string  { return nil }
func (PlainHost) CheckBootstrap(context.Context) error { return nil }
func (PlainHost) Run(context.Context, Control)         {}
func (PlainHost) PrimaryReady() bool                   { return true }

// Control is a Platform's access to the running agent.
type Control interface {
	// RoleChanged signals a change of Leadership.
	RoleChanged() <-chan struct{}
	// Leadership returns the zero value on a standby.
	Leadership() Leadership
	// Confirm succeeds if a linearizable read, begun after the call, finds no later primary than t's.
	Confirm(ctx context.Context, t Term) error
	// Replicas returns the other members that are streaming and not about to stop.
	Replicas() []string
	// SilentMembers returns the other members that have sent no heartbeat lately, except those that are leaving.
	SilentMembers() []string
	// Alarms returns the agent's alarm board.
	Alarms() *alarm.Board
	// Reload does what `holdfast config reload` does.
	Reload(ctx context.Context) error
	// SetReplication does what `holdfast cluster set` does. Zero values stay as they are.
	SetReplication(ctx context.Context, mode string, k int) error
	// EnsureApp calls instance.Instance.EnsureApp. This node must be the primary.
	EnsureApp(ctx context.Context, app databases.App) error
}

// Term identifies one primary's time in office.
type Term struct {
	Generation uint64 // see cluster.Membership
	Epoch      cluster.Epoch
}

// TermOf returns the term of the last elected primary.
func TermOf(r cluster.ClusterState) Term { return Term{r.Membership.Generation, r.Named} }

// Leadership is what a node knows of its own term. A deposed primary may not know yet; see Confirm.
type Leadership struct {
	Term
	Elected bool // it is the primary, or is being promoted and rejects clients meanwhile
	Open    bool // it accepts writes
}

// LeadershipOf returns the zero value unless self is the elected primary.
func LeadershipOf(v cluster.View, self cluster.NodeID) Leadership {
	if !v.Primary || v.ClusterState.Primary.Node != self {
		return Leadership{}
	}
	return Leadership{Term: TermOf(v.ClusterState), Elected: true, Open: v.Open}
}

// WithRelocation is a Platform whose members change their IP addresses.
type WithRelocation interface {
	// Relocate is a transport.RelocateFunc. Resolve then returns the address that it has found.
	Relocate(ctx context.Context, address string, heardFrom netip.Addr, answers func(string) bool)
}

// WithProxies is a Platform that runs proxies of its own.
type WithProxies interface {
	// ProxyToken returns their token, or "". It must not block.
	ProxyToken() string
}
