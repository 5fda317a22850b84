package node

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
)

// hookStartGrace keeps a restarted agent from reporting its running primary as offline.
const hookStartGrace = 10 * time.Second

// hookRole returns the role for the hook, or last during a promotion or startup.
func hookRole(last rolehook.Role, open bool, pg cluster.Postgres, agentAge time.Duration) rolehook.Role {
	switch {
	case open && pg.Running:
		return rolehook.Primary
	case pg.Running && !pg.Primary && pg.Upstream != "":
		return rolehook.Replica
	case last == rolehook.Replica && pg.Running, last == "" && agentAge < hookStartGrace:
		return last
	}
	return rolehook.Offline
}

// observeRole runs on the event loop after each step.
func (h *hostServices) observeRole(v observed) {
	if !h.member.Witness {
		h.hook.Observe(hookRole(h.hook.Role(), v.Open, v.pg, time.Since(h.start)), uint64(v.ClusterState.Epoch))
	}
}

func hookMetrics(r *reporter, _ api.Local, m metrics) {
	if r.host.hook != nil {
		m.value("hook_failures_total", "Runs of the role-change hook that failed or timed out.", float64(r.host.hook.Failures()))
	}
}

// guardHookTimeout is short because the next agent waits for the guard.
const guardHookTimeout = 5 * time.Second

// runOfflineHook reports a Postgres that was stopped without an agent. previous may be empty.
func runOfflineHook(ctx context.Context, o Options, previous rolehook.Role) error {
	c := o.Config
	if o.Reread != nil {
		if latest, err := o.Reread(ctx); err == nil {
			c = latest
		}
	}
	ctx, cancel := context.WithTimeout(ctx, guardHookTimeout)
	defer cancel()
	return rolehook.Event{Cluster: c.Cluster, Node: c.Node, Role: rolehook.Offline, Previous: previous}.Run(ctx, c.Hooks)
}
