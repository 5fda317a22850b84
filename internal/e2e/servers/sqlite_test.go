package servers

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestSQLiteOverSSH runs the embedded writer, the copied programs and the bucket on ssh hosts.
func TestSQLiteOverSSH(t *testing.T) {
	testenv.SkipUnlessLong(t)
	hosts, _ := labServers(t, true, "s1", "s2", "s3")
	testenv.ToolsOnPath(t)
	study, out := writeFile(t, `study: sqlite
setups: [{setup: sqlite-full}, {setup: holdfast-sqlite}]
experiments:
  - {experiment: power-off, seconds: 2, after: 1, writers: 1, rate: 200}
  - {experiment: standby-reads, seconds: 2}
  - {experiment: site-loss, seconds: 2, after: 1, writers: 1, rate: 200}
`), t.TempDir()+"/run"
	holdfast(t, 0, "lab", "run", study, "--place", hosts, "--out", out)
	cells := readRun(t, out).Cells
	if len(cells) != 4 {
		t.Fatalf("%d cells", len(cells))
	}
	for _, c := range cells {
		if m := c.Metrics; c.Fault != "" && c.Stopped() || m["not_rejoined"] > 0 || m["acked"]-m["lost"]+m["reads"] == 0 {
			t.Errorf("%s, %s: %v", c.Setup, c.Experiment, m)
		}
	}
}
