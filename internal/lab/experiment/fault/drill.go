// Package fault holds the experiments that inject a fault into a setup under load.
//
// A drill defines one such experiment, and a trial is one run of it. Start with
// trial.run in trial.go, which shows the five phases: set up, load, inject, recover
// and check. ../../DESIGN.md explains how they detect a lost write.
package fault

import (
	"context"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// Defaults for the time that the load runs before the fault and after the recovery.
const (
	loadSeconds  = 5
	afterSeconds = 5
)

// Experiments returns every fault.
func Experiments() []experiment.Experiment {
	return []experiment.Experiment{
		powerOff(),
		hostLost(),
		restart(),
		podDelete(),
		operatorPowerOff(),
		standbyPowerOff(),
		loseStandbys(),
		allOff(),
		freeze(),
		partition(),
		postgresKill(),
		doubleFailure(),
		resyncFailure(),
		diskFull(),
		diskHang(),
		switchover(),
		cancelStorm(),
		nemesis(),
		siteLoss(),
		bucketOutage(),
	}
}

// drill defines one fault experiment. A trial is one run of it.
type drill struct {
	name, about string
	keys        []string           // study keys beyond those of every drill
	requires    []place.Capability // beyond CanFault, and CanPower if power is set

	// groups returns the parameters of each group of cells, or none if the drill does not apply to the setup.
	groups func(spec config.Experiment, on setup.Kind) []experiment.Params
	// faultSeconds estimates the duration of one fault, without the load before and after it.
	faultSeconds func(p experiment.Params) float64
	// fault selects the setup's promise.
	fault func(p experiment.Params) setup.Fault
	// secondDriver reports whether a driver also runs on the primary's host, to detect split brain. It may be nil.
	secondDriver func(p experiment.Params) bool

	power   bool // hosts lose power
	silent  bool // peers get no FIN or RST
	archive bool // the drill ends with a restore, after which the setup is redeployed

	// inject applies the fault, calls markInjected and returns the step that recovers from it.
	// If the fault has a duration, inject also waits for that.
	inject func(ctx context.Context, t *trial) (recoveryStep, error)
	// rejoin brings failed members back and says where to read the survivors again. It may be nil.
	// It runs under load before a repeated fault, and between the two reads of the check phase.
	rejoin func(ctx context.Context, t *trial) (secondRead, error)
}

func (d drill) Name() string { return d.name }

func (d drill) About() string { return d.about }

func (d drill) NeedsDatabase() bool { return true }

func (d drill) Keys() []string {
	keys := []string{"seconds", "after", "writers", "rate", "payload"}
	if d.archive {
		return slices.Concat(keys, []string{"archive_timeout", "interval_ms", "size_mb", "bucket_ms"}, d.keys)
	}
	return slices.Concat(keys, []string{"repeat_in_load", "reads"}, d.keys)
}

func (d drill) Requires(_ config.Experiment, p experiment.Params) []place.Capability {
	all := []place.Capability{place.CanFault}
	if p["target"] == targetAgent || p["target"] == targetPostgres {
		return all // only a process is affected
	}
	if d.power {
		all = append(all, place.CanPower)
	}
	if lag, _ := p["lag_ms"].(int); lag > 0 || p["order"] != nil { // a standby is made to lag
		all = append(all, place.CanPartition)
	}
	return append(all, d.requires...)
}

func (d drill) Groups(spec config.Experiment, on setup.Kind) []experiment.Params {
	gs := slices.DeleteFunc(d.groups(spec, on), func(p experiment.Params) bool { return !on.Supports(d.fault(p)) })
	for _, p := range gs {
		p["seconds"], p["after_s"] = experiment.OrDefault(spec.Seconds, loadSeconds), experiment.OrDefault(spec.After, afterSeconds)
		p["writers"], p["rate"], p["payload_bytes"] = spec.Writers, spec.Rate, spec.Payload
		repeatable := !d.archive && !d.fault(p).TakesOverLiving()
		if spec.RepeatInLoad > 1 && repeatable {
			p["repeat_in_load"] = spec.RepeatInLoad
		}
		if spec.Reads > 0 {
			p["reads"] = spec.Reads
		}
		if on.Heals > 0 && !d.archive {
			p["heals_s"] = on.Heals.Seconds()
		}
	}
	return experiment.Tuned(spec, on, gs)
}

func (d drill) Estimate(spec config.Experiment, p experiment.Params) time.Duration {
	around := 5.0 // starting the load, recovery, reading, the former primary's return
	if heals, ok := p["heals_s"].(float64); ok {
		around += heals + 5 // automatic failover
	}
	faults := float64(repeats(p))
	perFault := experiment.OrDefault(spec.After, afterSeconds) + around + d.faultSeconds(p)
	return p.TuningTime() + experiment.Seconds(experiment.OrDefault(spec.Seconds, loadSeconds)+faults*perFault)
}

func repeats(p experiment.Params) int {
	if n, ok := p["repeat_in_load"].(int); ok {
		return n
	}
	return 1
}

// Run runs one trial of the drill.
func (d drill) Run(ctx context.Context, env experiment.Env) ([]result.Cell, error) {
	t := &trial{drill: d, env: env, faultsLeft: repeats(env.Params), metrics: map[string]float64{}}
	return t.run(ctx)
}
