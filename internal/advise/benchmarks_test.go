package advise

import (
	"fmt"
	"os"
	"regexp"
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
