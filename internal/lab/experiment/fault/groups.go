package fault

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// once is one group without params of its own.
func once(config.Experiment, setup.Kind) []experiment.Params { return []experiment.Params{{}} }

// held is one group of a fault that lasts for a set time.
func held(spec config.Experiment, _ setup.Kind) []experiment.Params {
	return []experiment.Params{{"hold_s": spec.Hold}}
}

// healingOnly is one group where the setup heals itself.
func healingOnly(_ config.Experiment, on setup.Kind) []experiment.Params {
	if on.Heals == 0 {
		return nil
	}
	return []experiment.Params{{}}
}

// listing is one group for a setup that names the fault explicitly.
func listing(f setup.Fault) func(config.Experiment, setup.Kind) []experiment.Params {
	return func(spec config.Experiment, on setup.Kind) []experiment.Params {
		if !slices.Contains(on.Faults, f) {
			return nil
		}
		return once(spec, on)
	}
}

// promoting adds to params whether a standby is promoted, which takes one. A
// setup that heals itself promotes one when it sees fit: the fault then lasts
// until it has.
func promoting(spec config.Experiment, on setup.Kind, p experiment.Params) []experiment.Params {
	var gs []experiment.Params
	for _, promote := range spec.Promote {
		if promote && on.Standbys == 0 && !on.FailsOverThroughBucket() {
			continue
		}
		g := experiment.Params{"hold_s": spec.Hold, "promote": promote}
		for k, v := range p {
			g[k] = v
		}
		gs = append(gs, g)
	}
	return gs
}

// archiveGroups is one group with the setup's upload interval, or none if it has no archive.
func archiveGroups(spec config.Experiment, on setup.Kind) []experiment.Params {
	switch {
	case on.NewArchiving == nil:
		return nil
	case on.BackupTool:
		return []experiment.Params{{"interval_ms": 1000 * spec.ArchiveTimeout}}
	}
	return []experiment.Params{{"interval_ms": int(on.ArchiveInterval.Milliseconds())}}
}

// lasting is how long a fault takes that lasts.
func lasting(p experiment.Params) float64 { return p["hold_s"].(float64) + afterThaw.Seconds() }
