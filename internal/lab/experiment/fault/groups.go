package fault

import (
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// singleGroup returns one group without parameters.
func singleGroup(config.Experiment, setup.Kind) []experiment.Params { return []experiment.Params{{}} }

// holdGroup returns one group for a fault that lasts hold_s.
func holdGroup(spec config.Experiment, _ setup.Kind) []experiment.Params {
	return []experiment.Params{{"hold_s": spec.Hold}}
}

// failoverGroup returns one group if the setup has automatic failover.
func failoverGroup(_ config.Experiment, on setup.Kind) []experiment.Params {
	if on.Heals == 0 {
		return nil
	}
	return []experiment.Params{{}}
}

// groupIfListed gives one group to a setup that lists f among its faults.
func groupIfListed(f setup.Fault) func(config.Experiment, setup.Kind) []experiment.Params {
	return func(spec config.Experiment, on setup.Kind) []experiment.Params {
		if !slices.Contains(on.Faults, f) {
			return nil
		}
		return singleGroup(spec, on)
	}
}

// promoteGroups returns p once for each value of "promote" that the setup supports.
// With automatic failover, a fault with promote=true lasts until the setup has promoted a standby.
func promoteGroups(spec config.Experiment, on setup.Kind, p experiment.Params) []experiment.Params {
	var gs []experiment.Params
	for _, promote := range spec.Promote {
		canFailOver := on.Standbys > 0 || on.FailsOverThroughBucket()
		if promote && !canFailOver {
			continue
		}
		g := experiment.Params{"hold_s": spec.Hold, "promote": promote}
		maps.Copy(g, p)
		gs = append(gs, g)
	}
	return gs
}

// archiveGroups returns one group with the setup's upload interval, or none if it has no archive.
func archiveGroups(spec config.Experiment, on setup.Kind) []experiment.Params {
	switch {
	case on.NewArchiving == nil:
		return nil
	case on.BackupTool:
		return []experiment.Params{{"interval_ms": 1000 * spec.ArchiveTimeout}}
	}
	return []experiment.Params{{"interval_ms": int(on.ArchiveInterval.Milliseconds())}}
}

// holdSeconds estimates the duration of a fault that lasts hold_s.
func holdSeconds(p experiment.Params) float64 { return p["hold_s"].(float64) + afterThaw.Seconds() }
