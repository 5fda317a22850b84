package advise

import (
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"testing"
)

// TestFiguresMatchTheBenchmarks fails if a figure is measured again and only the manual is updated.
func TestFiguresMatchTheBenchmarks(t *testing.T) {
	page, err := os.ReadFile("../../docs/benchmarks.md")
	if err != nil {
		t.Fatal(err)
	}
	limit := float64(30 * second)
	for _, pattern := range []string{
		fmt.Sprintf(`every server \| holdfast \|.*–%.2f\)`, holdfastCluster(Needs{}).downtime.Ms/second),
		fmt.Sprintf(`When all hosts were lost.* %.0f ms at worst`, holdfastCluster(Needs{}).siteLoss.Ms),
		fmt.Sprintf(`sqlite-standby.yaml.* at worst %.2f s`, sqliteFailoverMs/second),
		fmt.Sprintf(`holdfast chart \|.* %.1f s \|`, holdfastCluster(Needs{Kubernetes: true}).downtime.Ms/second),
		fmt.Sprintf(`Patroni, default timers \|.*–%.1f\)`, patroniCluster(Needs{}).downtime.Ms/second),
		fmt.Sprintf(`, shortest timers \|.*–%.1f\)`, patroniCluster(Needs{MaxDowntimeMs: &limit}).downtime.Ms/second),
	} {
		if !regexp.MustCompile(pattern).Match(page) {
			t.Errorf("advise cites a figure that benchmarks.md does not have: %s", pattern)
		}
	}
}

// TestCostOfTwoHosts measures $20.25 for an upload every second, and $4.80 without any.
func TestRequestsOfASteadyPair(t *testing.T) {
	all := sqliteSetups(Needs{SizeGB: 1})
	s := all[slices.IndexFunc(all, func(s setup) bool { return s.name == "holdfast-auto" })]
	got := Cost{Puts: s.requests.puts * secondsAMonth, Gets: s.requests.gets * secondsAMonth}.requestsAt(awsPut, awsGet)
	if want := 4.8 + (20.25-4.8)*1000/float64(s.IntervalMs); math.Abs(got/want-1) > 0.05 {
		t.Errorf("$%.2f a month at %d ms, want $%.2f", got, s.IntervalMs, want)
	}
}
