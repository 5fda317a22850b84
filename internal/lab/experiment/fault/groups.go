package fault

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// singleGroup is one group without params of its own.
func singleGroup(config.Experiment, setup.Kind) []experiment.Params { return []experiment.Params{{}} }

// holdGroup is one group of a fault that lasts for a set time.
func holdGroup(spec config.Experiment, _ setup.Kind) []experiment.Params {
	return []experiment.Params{{"hold_s": spec.Hold}}
}

// failoverGroup is one group where the setup heals itself.
func failoverGroup(_ config.Experiment, on setup.Kind) []experiment.Params {
	if on.Heals == 0 {
		return nil
	}
	return []experiment.Params{{}}
}

// groupIfListed is one group for a setup that names the fault explicitly.
func groupIfListed(f setup.Fault) func(config.Experiment, setup.Kind) []experiment.Params {
	return func(spec config.Experiment, on setup.Kind) []experiment.Params {
		if !slices.Contains(on.Faults, f) {
			return nil
		}
		return singleGroup(spec, on)
	}
}

// promoteGroups adds to params whether a standby is promoted, which takes one. A
// setup that heals itself promotes one when it sees fit: the fault then lasts
// until it has.
func promoteGroups(spec config.Experiment, on setup.Kind, p experiment.Params) []experiment.Params {
	var gs []experiment.Params
	for _, promote := range spec.Promote {
		canFailOver := on.Standbys > 0 || on.FailsOverThroughBucket()
		if promote && !canFailOver {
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

// holdSeconds is how long a fault takes that lasts.
func holdSeconds(p experiment.Params) float64 { return p["hold_s"].(float64) + afterThaw.Seconds() }
