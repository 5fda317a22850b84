package kubernetes_test

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

const load = "seconds: 2, after: 3, rate: 100"

func TestCloudNativePG(t *testing.T) {
	l := newLab(t)
	l.NeedOperator()
	l.start(`
setups: [{setup: cnpg}]
experiments:
  - {experiment: power-off, ` + load + `}
  - {experiment: pod-delete, ` + load + `}
  - {experiment: lose-standbys, targets: [postgres], standbys: [2], hold: 50, ` + load + `}
`)
	run := l.finish()
	cut := cell(t, run, "power-off", nil)
	ms := assertTimeline(t, cut, result.EventNodeNotReady, result.EventPromoted, result.EventPowerOn, result.EventRejoined)
	assertTimeline(t, cut, result.EventFailoverStarted, result.EventFirstAck)
	if ms[0] < 30_000 || !cut.Silent || cut.Evidence != result.EvidenceProcessKill {
		t.Errorf("not a silent cut: noticed after %.0f ms, evidence %q", ms[0], cut.Evidence)
	}
	if c := cell(t, run, "pod-delete", nil); c.Fault != "pod-delete" || c.Silent || c.Evidence != "" {
		t.Errorf("a pod deletion is labelled %s, silent %v, evidence %q", c.Fault, c.Silent, c.Evidence)
	}
	if cell(t, run, "lose-standbys", nil).Metrics["acked_during"] == 0 {
		t.Error("dataDurability preferred never accepted writes without standbys")
	}
}

func TestRequiredDurabilityBlocksWithoutStandbys(t *testing.T) {
	l := newLab(t)
	l.NeedOperator()
	l.start(`
setups: [{setup: cnpg-required}]
experiments:
  - {experiment: lose-standbys, targets: [postgres], standbys: [1], hold: 5, ` + load + `}
  - {experiment: lose-standbys, targets: [postgres], standbys: [2], hold: 50, ` + load + `}
`)
	run := l.finish()
	one := cell(t, run, "lose-standbys", map[string]any{"standbys": 1.0}).Metrics["acked_during"]
	both := cell(t, run, "lose-standbys", map[string]any{"standbys": 2.0}).Metrics["acked_during"]
	if one == 0 || both != 0 {
		t.Errorf("%v writes with one standby fenced, %v with both", one, both)
	}
}

func TestOperatorDiesWithThePrimary(t *testing.T) {
	l := newLab(t)
	l.NeedOperator()
	l.start("setups: [{setup: cnpg}]\nexperiments: [{experiment: operator-power-off, " + load + "}]")
	ms := assertTimeline(t, cell(t, l.finish(), "operator-power-off", nil), result.EventFailoverStarted, result.EventFirstAck, result.EventRejoined)
	if ms[0] < 300_000 {
		t.Errorf("the failover started after %.0f ms, so the operator survived", ms[0])
	}
}

func TestSingleInstancesOnLocalPath(t *testing.T) {
	l := newLab(t)
	l.NeedOperator()
	l.start(`
setups: [{setup: cnpg-single}, {setup: sqlite-pod}]
experiments:
  - {experiment: commit, seconds: 2, scale: 1}
  - {experiment: commit, seconds: 2, scale: 1, via: tcp, setups: [cnpg-single]}
  - {experiment: round-trip, seconds: 1}
  - {experiment: restart, ` + load + `}
  - {experiment: pod-delete, ` + load + `}
  - {experiment: power-off, ` + load + `}
`)
	run := l.finish()
	if len(run.Cells) != 8 {
		t.Errorf("%d cells, want 8", len(run.Cells))
	}
	for _, c := range run.Cells {
		switch {
		case c.Experiment == "commit" && c.Verdict == result.Held && c.Metrics["tps"] == 0:
			t.Errorf("%s measured no commits: %v", c.Setup, c.Metrics)
		case c.Experiment == "power-off" && c.RecoveryMode != result.RecoveryManual:
			t.Errorf("%s needed its node back, but its recovery is %s", c.Setup, c.RecoveryMode)
		}
	}
}
