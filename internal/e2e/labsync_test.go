package e2e

import (
	"fmt"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// syncFaults takes a setup and the repetitions of each experiment. A partition has three ways.
const syncFaults = `
study: sync
setups: [{setup: %s}]
experiments:
  - {experiment: power-off, <<: &load {writers: 4, rate: 200, seconds: 1, after: 1}, interval_ms: [1000], repeat: %d}
  - {experiment: host-lost, <<: *load, interval_ms: [1000], repeat: %d}
  - {experiment: partition, <<: *load, hold: 1, repeat: %d}
`

func newSQLiteBench(t *testing.T) *bench {
	t.Helper()
	needLab(t)
	testenv.ToolsOnPath(t)
	testenv.Program(t, "litestream")
	testenv.Program(t, "versitygw")
	return newBench(t)
}

// wantNoSQLiteLoss runs a study. Each cell must lose nothing and recover completely.
func (b *bench) wantNoSQLiteLoss(study string, cells int) {
	t := b.t
	t.Helper()
	b.labRun(b.study(study)).want(t, 0)
	run := b.result()
	if len(run.Cells) != cells {
		t.Errorf("%d cells, want %d", len(run.Cells), cells)
	}
	for _, c := range run.Cells {
		m := c.Metrics
		t.Logf("%s %v: %g acknowledged, %g unknown, %g lost", c.Experiment, c.Params["ways"], m["acked"], m["unknown"], m["lost"])
		if c.Verdict != result.Held || c.Promise.Lose != result.LoseNothing {
			t.Errorf("%s: %s with the promise %+v: %s", c.Experiment, c.Verdict, c.Promise, c.Why)
		}
		if m["not_writable"]+m["not_rejoined"]+m["not_taken_over"] > 0 {
			t.Errorf("%s: incomplete recovery: %s: %v", c.Experiment, c.Recovery, m)
		}
		if c.Setup == "holdfast-sqlite-sync" && c.Experiment == "partition" && m["unknown"] == 0 {
			t.Errorf("no sync failed during the partition: %v", m)
		}
	}
	b.run("lab", "recheck", "out").want(t, 0)
	b.noSecrets()
	b.clean()
}

func TestSQLiteSyncSurvivesAPartition(t *testing.T) {
	testenv.SkipUnlessLong(t)
	newSQLiteBench(t).wantNoSQLiteLoss(`
study: sync
setups: [{setup: holdfast-sqlite-sync}]
experiments: [{experiment: partition, ways: [both], hold: 1, writers: 4, rate: 200, seconds: 0.5, after: 0.5}]
`, 1)
}

func TestSQLiteSyncLosesNothingIn20Faults(t *testing.T) {
	testenv.SkipUnlessLong(t)
	b := newSQLiteBench(t)
	b.deadline = longDeadline
	b.wantNoSQLiteLoss(fmt.Sprintf(syncFaults, "holdfast-sqlite-sync", 6, 5, 3), 20)
}

// TestSQLiteWithoutSyncIsCaughtLosing is the negative control. A single power cut may follow an upload and lose nothing.
func TestSQLiteWithoutSyncIsCaughtLosing(t *testing.T) {
	wantControlCaught(t, "holdfast-sqlite-nosync")
}

// wantControlCaught expects a setup to break its promise under each kind of takeover.
func wantControlCaught(t *testing.T, control string) {
	testenv.SkipUnlessLong(t)
	b := newSQLiteBench(t)
	b.deadline = longDeadline
	b.labRun(b.study(fmt.Sprintf(syncFaults, control, 2, 2, 1))).want(t, 3, "a promise was broken")
	lost := map[string]float64{}
	for _, c := range b.result().Cells {
		t.Logf("%s %v: %g acknowledged, %g lost", c.Experiment, c.Params["ways"], c.Metrics["acked"], c.Metrics["lost"])
		if c.Verdict == result.Broken {
			lost[c.Experiment] += c.Metrics["lost"]
		}
	}
	for _, experiment := range []string{"power-off", "host-lost", "partition"} {
		if lost[experiment] == 0 {
			t.Errorf("%s lost no write with %s", experiment, control)
		}
	}
	b.clean()
}
