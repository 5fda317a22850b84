package history

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// report sums up a run of random histories.
type report struct {
	began     time.Time
	histories [][]step // as far as each has run
	failures  []string
	excused   tally
}

func (r *report) add(seed uint64, played scenario, result outcome) {
	r.histories = append(r.histories, played.steps)
	r.excused.add(result.excused)
	if result.failure != nil {
		hour := 1 + int(time.Since(r.began).Hours())
		r.failures = append(r.failures, fmt.Sprintf("hour %d, seed %d, oracle %s: %s", hour, seed, result.failure.oracle, played))
	}
}

// unmet lists the pairs of operations that could have met and did not: in one step, and in one history.
func (r *report) unmet() (inStep, inHistory []string) {
	stepPairs, historyPairs := map[[2]*operation]bool{}, map[[2]*operation]bool{}
	meet := func(pairs map[[2]*operation]bool, actions []action) {
		for _, a := range actions {
			for _, b := range actions {
				pairs[[2]*operation{a.op, b.op}] = true
			}
		}
	}
	for _, steps := range r.histories {
		var all []action
		for _, s := range steps {
			meet(stepPairs, s.actions)
			all = append(all, s.actions...)
		}
		meet(historyPairs, all)
	}
	names := operationNames()
	for i, first := range names {
		for _, second := range names[i+1:] {
			a, b := operations[first], operations[second]
			if a.canMeet(b) && !stepPairs[[2]*operation{a, b}] {
				inStep = append(inStep, first+"+"+second)
			}
			if bothStart := a.release != "" && b.release != ""; !bothStart && !historyPairs[[2]*operation{a, b}] {
				inHistory = append(inHistory, first+" "+second)
			}
		}
	}
	return inStep, inHistory
}

func (r *report) print(t *testing.T) {
	inStep, inHistory := r.unmet()
	file, _ := filepath.Abs(filepath.Join(resultsDir, "never-met.txt"))
	text := "Never at once:\n" + strings.Join(inStep, "\n") + "\n\nNever in one history:\n" + strings.Join(inHistory, "\n") + "\n"
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Error(err)
	}
	t.Logf("%d histories with %d steps in %s; %d failed\n%s\n%d pairs of operations never ran at once, and %d never in one history: see %s",
		len(r.histories), len(slices.Concat(r.histories...)), time.Since(r.began).Round(time.Second), len(r.failures), strings.Join(r.failures, "\n"), len(inStep), len(inHistory), file)
	t.Log(&r.excused)
}

func TestUnmetPairs(t *testing.T) {
	r := report{histories: [][]step{mustParse(t, "switchover+dump verify").steps}}
	inStep, inHistory := r.unmet()
	if slices.Contains(inStep, "dump+switchover") || !slices.Contains(inStep, "dump+verify") || slices.Contains(inStep, "join+replace-host") {
		t.Errorf("never at once: %q", inStep)
	}
	if slices.Contains(inHistory, "dump verify") || !slices.Contains(inHistory, "dump reboot") {
		t.Errorf("never in one history: %q", inHistory)
	}
}
