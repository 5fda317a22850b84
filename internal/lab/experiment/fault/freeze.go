package fault

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// freeze suspends every process on the primary's host for hold_s. If a standby is promoted
// meanwhile, a second driver is frozen with the old primary. Any write that it gets
// acknowledged after the thaw must survive.
func freeze() drill {
	return drill{
		name: "freeze", about: "freeze the primary's host temporarily, with or without a failover",
		keys: []string{"hold", "promote", "targets"}, requires: []place.Capability{place.CanFreeze},
		groups: func(spec config.Experiment, on setup.Kind) []experiment.Params {
			var gs []experiment.Params
			for _, target := range spec.Targets {
				if target == targetAgent && on.Heals > 0 {
					gs = append(gs, promoteGroups(spec, on, experiment.Params{"target": target})...)
				} else if target != targetAgent {
					gs = append(gs, promoteGroups(spec, on, experiment.Params{})...)
				}
			}
			return gs
		},
		faultSeconds: holdSeconds,
		fault: func(p experiment.Params) setup.Fault {
			if p["promote"] == true {
				return setup.FreezeTakeover
			}
			return setup.Freeze
		},
		silent:       true, // a frozen host closes no connections
		secondDriver: func(p experiment.Params) bool { return p["promote"] == true },
		inject:       injectFreeze, rejoin: rejoinFormerPrimary,
	}
}

// targetAgent freezes only the agent. Its Postgres keeps running.
const targetAgent = "agent"

func injectFreeze(ctx context.Context, t *trial) (recoveryStep, error) {
	primary := t.cluster.Primary()
	if t.env.Params["target"] == targetAgent {
		return t.freezeAgent(ctx, primary)
	}
	f, ok := primary.(place.Freezer)
	if !ok {
		return nil, fmt.Errorf("this place cannot freeze %s", primary.Name())
	}
	began := time.Now()
	if err := f.Freeze(ctx); err != nil {
		return nil, err
	}
	t.markInjected(began, time.Now())
	return t.holdFault(ctx, "the primary's host is frozen", func() error { return f.Thaw(ctx) })
}

// freezeAgent suspends the failover agent on h.
func (t *trial) freezeAgent(ctx context.Context, h place.Host) (recoveryStep, error) {
	c, ok := t.cluster.(setup.Supervised)
	if !ok {
		return nil, fmt.Errorf("setup %s has no agent", t.env.Kind.Name)
	}
	const sigstop, sigcont = 19, 18
	began := time.Now()
	if err := c.SignalAgent(h, sigstop); err != nil {
		return nil, err
	}
	t.markInjected(began, time.Now())
	return t.holdFault(ctx, "the primary's agent is frozen", func() error { return c.SignalAgent(h, sigcont) })
}
