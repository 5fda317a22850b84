package fault

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// theSuccessor is the target of a second failure that strikes the one who has
// just taken over.
const theSuccessor = "successor"

// doubleFailure takes two of three hosts away: more than a quorum of one can
// bear without standing still, and nothing may be lost when they are back.
func doubleFailure() drill {
	return drill{
		name: "double-failure", about: "cut the power of the primary and of a standby or the new primary",
		keys: []string{"hold", "targets"},
		groups: func(spec config.Experiment, on setup.Kind) []experiment.Params {
			if on.Standbys < 2 {
				return nil
			}
			var gs []experiment.Params
			for _, target := range spec.Targets {
				gs = append(gs, experiment.Params{"hold_s": spec.Hold, "target": target})
			}
			return gs
		},
		takes: func(p experiment.Params) float64 { return lasting(p) + 10 },
		fault: func(experiment.Params) setup.Fault { return setup.DoubleFailure }, power: true, silent: true,
		strike: func(ctx context.Context, t *trial) error {
			if t.env.Params["target"] == theSuccessor {
				return t.successorOff(ctx)
			}
			return t.twoOff(ctx)
		},
		mend: func(ctx context.Context, t *trial) (reading, error) {
			return t.allBack(ctx, "all nodes rejoin")
		},
	}
}

func (t *trial) twoOff(ctx context.Context) error {
	two := []place.Host{t.cluster.Primary(), t.cluster.Standbys()[0]}
	began, confirmed, err := cutAll(ctx, two)
	if err != nil {
		return err
	}
	t.struck(began, confirmed)
	t.span("power cut on the primary and a standby", began, confirmed)
	return t.twoReturn(ctx, two)
}

func (t *trial) successorOff(ctx context.Context) error {
	first := t.cluster.Primary()
	began, confirmed, err := cutPower(ctx, first)
	if err != nil {
		return err
	}
	t.struck(began, confirmed) // the outage begins here, whoever else fails during it
	rec, err := t.cluster.Recover(ctx)
	if errors.Is(err, setup.ErrNoStart) && ctx.Err() == nil { // there is no successor to strike: the first failure was enough
		t.span("power cut on the primary", began, confirmed)
		t.stayAway(err)
		return nil
	} else if err != nil {
		return err
	}
	second := t.cluster.Primary()
	began2, confirmed2, err := cutPower(ctx, second)
	if err != nil {
		return err
	}
	t.span("power cut on the primary", began, confirmed)
	t.promoted(rec.Promoted)
	t.span("power cut on the new primary", began2, confirmed2)
	if _, heals := t.cluster.(setup.Healing); !heals {
		return t.twoReturn(ctx, []place.Host{second}) // the script knows who was the primary last
	}
	return t.twoReturn(ctx, []place.Host{first, second}) // the stale one first
}

// twoReturn leaves hosts away for a while, brings them back in that order and
// sees the setup write again.
func (t *trial) twoReturn(ctx context.Context, order []place.Host) error {
	o, err := experiment.As[setup.ColdStarter](t.env)
	if err != nil {
		return err
	}
	if err := t.load.Run(ctx, experiment.Seconds(t.num("hold_s"))); err != nil {
		return err
	}
	t.now().until = time.Now()
	t.span("two hosts are down", t.now().confirmed, t.now().until)
	err = t.recover(ctx, func(ctx context.Context) (setup.Recovery, error) { return o.RecoverAll(ctx, order) })
	if err != nil {
		return err
	}
	return t.writeOn(ctx)
}
