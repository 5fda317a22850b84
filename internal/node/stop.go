package node

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
)

// guardStop bounds the stop.
const guardStop = 30 * time.Second

// stopNow stops Postgres while no agent manages it.
func stopNow(ctx context.Context, o Options) error {
	p, err := newProcess(o)
	if err != nil {
		return err
	}
	i, err := instance.New(p.InstanceConfig())
	if err != nil {
		return err
	}
	done := make(chan cluster.Done, 1)
	i.Begin(cluster.RejectClients{}, nil)
	i.Begin(cluster.StopPostgres{ID: 1}, func(e cluster.Event) {
		if d, ok := e.(cluster.Done); ok {
			done <- d
		}
	})
	ctx, cancel := context.WithTimeout(ctx, guardStop)
	defer cancel()
	select {
	case d := <-done:
		if !d.OK {
			err = errors.New(d.Why)
		}
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	return errors.Join(err, i.Close())
}

// StopPostgres stops this host's Postgres cleanly. The agent must have exited.
func StopPostgres(ctx context.Context, o Options, within time.Duration) error {
	unlock, err := lockGuard(o.Config.Run)
	if err != nil {
		return err
	}
	defer unlock()
	if there, _ := agentThere(ctx, o); there {
		return errors.New("a supervisor has restarted the agent, so Postgres keeps running: stop the service first, then run this command again")
	}
	p, err := newProcess(o)
	if err != nil {
		return err
	}
	i, err := instance.New(p.InstanceConfig())
	if err != nil {
		return err
	}
	err = i.StopCleanly(ctx, within)
	err = errors.Join(err, i.Close())
	return errors.Join(err, runOfflineHook(ctx, o, ""))
}

// stopRemoved stops the Postgres of a removed node and returns the agent's last error.
func stopRemoved(ctx context.Context, o Options, cause error) error {
	err := refusal(change.NotMember(cluster.NodeID(o.Config.Node)))
	if self, _ := o.Config.Self(); self.Witness {
		return err
	}
	if err = errors.Join(err, stopNow(ctx, o)); errors.Is(cause, errRemovedEarlier) {
		return err // a supervisor's restarts must not repeat the hook
	}
	return errors.Join(err, runOfflineHook(ctx, o, ""))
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
