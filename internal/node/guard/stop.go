package guard

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
)

// stopTimeout bounds StopNow.
const stopTimeout = 30 * time.Second

// StopNow stops Postgres while no agent manages it.
func StopNow(ctx context.Context, o process.Options) error {
	p, err := process.New(o)
	if err != nil {
		return err
	}
	i, err := instance.New(p.InstanceConfig())
	if err != nil {
		return err
	}
	err = Stop(ctx, i, cluster.StopPostgres{})
	return errors.Join(err, i.Close())
}

// Stop is StopNow for a caller that has the instance.
func Stop(ctx context.Context, i *instance.Instance, how cluster.StopPostgres) (err error) {
	done := make(chan cluster.Done, 1)
	how.ID = 1
	i.Begin(cluster.RejectClients{}, nil)
	i.Begin(how, func(e cluster.Event) {
		if d, ok := e.(cluster.Done); ok {
			done <- d
		}
	})
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	select {
	case d := <-done:
		if !d.OK {
			err = errors.New(d.Why)
		}
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	return err
}

// StopPostgres stops this host's Postgres cleanly. The agent must have exited.
func StopPostgres(ctx context.Context, o process.Options, within time.Duration) error {
	unlock, err := lock(o.Config.Run)
	if err != nil {
		return err
	}
	defer unlock()
	if running, _ := probeAgent(ctx, o); running {
		return errors.New("a supervisor has restarted the agent, so Postgres keeps running: stop the service first, then run this command again")
	}
	p, err := process.New(o)
	if err != nil {
		return err
	}
	i, err := instance.New(p.InstanceConfig())
	if err != nil {
		return err
	}
	err = i.StopCleanly(ctx, within)
	err = errors.Join(err, i.Close())
	err = errors.Join(err, runOfflineHook(ctx, o, ""))
	if running, _ := probeAgent(ctx, o); running && err == nil {
		return errors.New("an agent has started meanwhile, and will restart Postgres: stop the service first, then run this command again")
	}
	return err
}

// StopRemoved stops the Postgres of a removed node and returns the agent's last error.
func StopRemoved(ctx context.Context, o process.Options, cause error) error {
	err := process.Refusal(change.NotMember(cluster.NodeID(o.Config.Node)))
	if self, _ := o.Config.Self(); self.Witness {
		return err
	}
	err = errors.Join(err, StopNow(ctx, o))
	if errors.Is(cause, process.ErrRemovedEarlier) {
		return err // a supervisor's restarts must not repeat the hook
	}
	return errors.Join(err, runOfflineHook(ctx, o, ""))
}

// hookTimeout is short because the next agent waits for the guard.
const hookTimeout = 5 * time.Second

// runOfflineHook reports a Postgres that was stopped without an agent. previous may be empty.
func runOfflineHook(ctx context.Context, o process.Options, previous rolehook.Role) error {
	c := o.Config
	if o.Reread != nil {
		if latest, err := o.Reread(ctx); err == nil {
			c = latest
		}
	}
	ctx, cancel := context.WithTimeout(ctx, hookTimeout)
	defer cancel()
	return rolehook.Event{Cluster: c.Cluster, Node: c.Node, Role: rolehook.Offline, Previous: previous}.Run(ctx, c.Hooks)
}
