package report

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

func sorted[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func environment(run *result.Run) []pair {
	var out []pair
	for _, k := range sorted(run.Environment) {
		out = append(out, pair{strings.NewReplacer("_", " ", ".", ", ").Replace(k), run.Environment[k]})
	}
	return append(out, hostFacts(run)...)
}

// versions lists every program's versions and the setups that ran them.
func versions(run *result.Run) []pair {
	seen := map[string]map[string]map[string]bool{} // program, version, setup
	for i := range run.Cells {
		c := &run.Cells[i]
		for program, version := range c.Versions {
			if seen[program] == nil {
				seen[program] = map[string]map[string]bool{}
			}
			if seen[program][version] == nil {
				seen[program][version] = map[string]bool{}
			}
			seen[program][version][c.Setup] = true
		}
	}
	var out []pair
	for _, program := range sorted(seen) {
		for _, version := range sorted(seen[program]) {
			setups := sorted(seen[program][version])
			slices.SortStableFunc(setups, run.CompareSetups)
			out = append(out, pair{program + " " + version, strings.Join(setups, ", ")})
		}
	}
	return out
}

// facts are what the limits of a run follow from.
type facts struct {
	simulated, real, faults, loud, operator, processKill bool
	cleanCuts                                            int      // of the group with the most judged cuts that could have shown a loss, none of them lossy
	neverBehind                                          []string // setups that lost nothing in power cuts, and whose standbys were never behind in one
}

func factsOf(groups []result.Group) facts {
	var f facts
	behind := map[string]bool{} // of setups whose power was cut: whether standbys ever were
	for i := range groups {
		g := &groups[i]
		f.simulated = f.simulated || g.Simulated
		f.real = f.real || !g.Simulated
		if !g.IsFault() {
			continue
		}
		f.faults = true
		f.operator = f.operator || result.ByOperator(g.Cells)
		s, ok := g.Spread("lost")
		if ok && s.Sum == 0 && g.CanDetectLoss() {
			f.cleanCuts = max(f.cleanCuts, s.N)
		}
		if ok && g.Fault() == "host-power" {
			behind[g.Setup] = behind[g.Setup] || g.CanDetectLoss() || s.Sum > 0
		}
		for _, c := range g.Cells {
			f.loud = f.loud || !c.Silent && !c.LabFailed && c.Fault != "restart" // that is meant to be heard
			f.processKill = f.processKill || c.Evidence == result.EvidenceProcessKill
		}
	}
	for i := range groups {
		setup := groups[i].Setup
		if was, cut := behind[setup]; cut && !was && !slices.Contains(f.neverBehind, setup) {
			f.neverBehind = append(f.neverBehind, setup)
		}
	}
	return f
}

// simulatedHow says what stood in for the real thing.
func simulatedHow(run *result.Run, groups []result.Group) []string {
	f := factsOf(groups)
	if !f.simulated && !run.Simulated {
		return nil
	}
	lines := slices.Clone(run.Simulation())
	if slices.ContainsFunc(run.Cells, func(c result.Cell) bool { return c.Versions["versitygw"] != "" }) {
		lines = append(lines, "Bucket: a real S3 server (versitygw) on this machine, with its objects in memory. "+
			"A remote bucket adds its upload time to the data loss and limits backup speed.")
	}
	return lines
}

// notProven is what a reader must not conclude.
func notProven(run *result.Run, groups []result.Group) []string {
	f := factsOf(groups)
	var lines []string
	if f.simulated {
		lines = append(lines,
			"Real disks can fail in ways that were not simulated: they may ignore flushes, tear sectors or reorder writes.",
			"Absolute times will differ on your hardware. Compare setups within this run, and measure your own disk with “holdfast measure disk”.")
	}
	if run.Place != nil && !f.simulated {
		lines = append(lines, "The run covers these hosts at one time and one version of each program.")
	} else {
		lines = append(lines, "The run covers one machine, one kernel and one version of each program.")
	}
	if f.faults {
		switch {
		case f.cleanCuts == 0:
		case f.cleanCuts < result.MinTrialsForRisk:
			lines = append(lines, fmt.Sprintf("This run has too few faults of one kind to estimate the risk of a loss. "+
				"That takes at least %d: raise --repeat.", result.MinTrialsForRisk))
		default:
			lines = append(lines, fmt.Sprintf("Rare losses can go undetected. With 0 of %s faults losing data, the probability of loss is below %s "+
				"(95 %% confidence, exact binomial, assuming independent and identical trials).",
				result.Count(float64(f.cleanCuts)), result.PercentUp(result.UpperBound(0, f.cleanCuts))))
		}
		if len(f.neverBehind) > 0 {
			lines = append(lines, fmt.Sprintf("The power cuts do not show that replication is safe for %s. "+
				"No standby was behind, and without lag even asynchronous replication rarely loses a write. Set lag_ms in the study to add lag.",
				strings.Join(f.neverBehind, ", ")))
		}
		lines = append(lines, "Only the listed faults were tested. Others, such as corrupt sectors or operator errors, may have different results.")
		if f.loud {
			lines = append(lines, "Some faults were not silent. "+
				"A killed process closes its connections, so peers detect it sooner than a host that loses power.")
		}
		if f.processKill {
			lines = append(lines, "A process kill does not test durability: the kernel still writes unflushed data to disk.")
		}
	}
	lines = append(lines, setupCaveats(groups)...)
	if f.operator {
		lines = append(lines, "Manual recovery times exclude the time to notice the failure, log in and decide. A script started each recovery immediately.")
	}
	if len(run.Changed) > 0 {
		lines = append(lines, "The environment changed before the run was resumed: "+strings.Join(run.Changed, "; ")+".")
	}
	if run.Finished == "" {
		lines = append(lines, "This run did not finish, so some cells are missing.")
	}
	if len(run.Skipped) > 0 {
		lines = append(lines, fmt.Sprintf("Some cells were skipped (%d, listed above).", len(run.Skipped)))
	}
	return lines
}
