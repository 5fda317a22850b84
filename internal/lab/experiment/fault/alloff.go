package fault

import (
	"context"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

const (
	stalestFirst = "stalest-first"
	seeded       = "seeded"

	// stalestLag is how long one standby is partitioned before the power cut.
	stalestLag = time.Second
)

// allOff cuts the power of every host of the setup at once.
func allOff() drill {
	return drill{
		name: "all-off", about: "cut the power of all hosts at once, then restart them one by one",
		keys: []string{"order"},
		groups: func(spec config.Experiment, on setup.Kind) []experiment.Params {
			if on.Standbys == 0 {
				return []experiment.Params{{}}
			}
			var gs []experiment.Params
			for _, o := range spec.Order {
				gs = append(gs, experiment.Params{"order": o})
			}
			return gs
		},
		faultSeconds: func(p experiment.Params) float64 { return stalestLag.Seconds() + 3 },
		fault:        func(experiment.Params) setup.Fault { return setup.AllPower }, power: true, silent: true,
		inject: injectAllOff, rejoin: rereadFailedHost,
	}
}

func injectAllOff(ctx context.Context, t *trial) (recoveryStep, error) {
	o, err := experiment.As[setup.ColdStarter](t.env)
	if err != nil {
		return nil, err
	}
	primary, standbys := t.cluster.Primary(), t.cluster.Standbys()
	var stalest place.Host
	var staleBegan time.Time
	if n := len(standbys); n > 0 {
		stalest = standbys[n-1]
	}
	if len(standbys) > 1 { // partitioning the only standby would just block commits
		if staleBegan, err = t.lagStandbys(ctx, stalestLag, primary, stalest); err != nil {
			return nil, err
		}
	}
	all := append([]place.Host{primary}, standbys...)
	began, confirmed, err := cutPowerOfAll(ctx, all)
	if err != nil {
		return nil, err
	}
	t.markInjected(began, confirmed)
	t.addEvent("one standby partitioned from the primary", staleBegan, began)
	t.addEvent("power cut on all hosts", began, confirmed)
	if !staleBegan.IsZero() {
		if err := healPartitions(ctx, primary, stalest); err != nil {
			return nil, err
		}
	}
	order := powerOnOrder(t.env.Params["order"], t.env.Seed+uint64(len(t.injections)), all, stalest)
	t.env.Trace("hosts restart in the order %s", hostNames(order))
	t.failedHost = stalest
	return t.recoverWith(func(ctx context.Context) (setup.Recovery, error) { return o.RecoverAll(ctx, order) }), nil
}

// powerOnOrder shuffles the hosts by the seed. With the order "stalest-first", the most lagged host comes first.
func powerOnOrder(order any, seed uint64, all []place.Host, stalest place.Host) []place.Host {
	var out, rest []place.Host
	for _, h := range all {
		if order == stalestFirst && h == stalest {
			out = append(out, h)
			continue
		}
		rest = append(rest, h)
	}
	rnd := rand.New(rand.NewPCG(seed, 0x616c6c2d6f6666))
	rnd.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	return append(out, rest...)
}

func hostNames(hs []place.Host) string {
	var names []string
	for _, h := range hs {
		names = append(names, h.Name())
	}
	return strings.Join(names, ", ")
}
