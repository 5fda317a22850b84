package report

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// TestDifferentFaults: faults of several kinds are not called by the name, or
// held against the promise, of one of them.
func TestDifferentFaults(t *testing.T) {
	cell := func(experiment, fault, lose string, params map[string]any) result.Cell {
		params["disk"] = "local-nvme"
		return result.Cell{
			Setup: "pg-async", Experiment: experiment, Fault: fault, Params: params, Verdict: result.Held, Simulated: true,
			Promise: &result.Promise{Lose: lose}, Metrics: map[string]float64{"acked": 10, "lost": 0, "first_ack_ms": 5},
		}
	}
	run := &result.Run{Schema: result.Schema, Study: "x", Started: "2026-01-31T12:00:00Z", Simulated: true}
	text := func() string {
		var b strings.Builder
		if err := Text(&b, run, TextOptions{Width: 100}); err != nil {
			t.Fatal(err)
		}
		return b.String()
	}
	run.Cells = append(run.Cells, cell("restart", "restart", result.LoseNothing, map[string]any{}))
	if one := text(); !strings.Contains(one, "Restart (totals per setup") || strings.Contains(one, "varies") || strings.Contains(one, "not silent") {
		t.Errorf("of restarts alone it says\n%s", one)
	}
	run.Cells = append(run.Cells, cell("freeze", "freeze", result.LoseUnbounded, map[string]any{"promote": true}))
	both := text()
	for _, want := range []string{"Faults (totals per setup", "varies", "freeze, a standby"} {
		if !strings.Contains(both, want) {
			t.Errorf("%q is missing in\n%s", want, both)
		}
	}
}

// The demo cuts off the standbys first in the setups that have any.
func TestOneKindOfPowerCutForEachSetupIsTimed(t *testing.T) {
	run := &result.Run{Schema: result.Schema, Study: "x", Started: "2026-01-31T12:00:00Z", Simulated: true}
	textWith := func(setup string, lagMs int) string {
		run.Cells = append(run.Cells, result.Cell{
			Setup: setup, Experiment: "power-off", Fault: "host-power", Params: map[string]any{"disk": "local-nvme", "lag_ms": lagMs}, Verdict: result.Held, Simulated: true,
			Promise: &result.Promise{Lose: result.LoseNothing}, Metrics: map[string]float64{"acked": 10, "lost": 0, "first_ack_ms": 5},
		})
		var b strings.Builder
		if err := Text(&b, run, TextOptions{Width: 100}); err != nil {
			t.Fatal(err)
		}
		return strings.Join(strings.Fields(b.String()), " ")
	}
	textWith("pg-single", 0)
	if text := textWith("holdfast", 200); strings.Contains(text, "varies") || !strings.Contains(text, "conditions differ") {
		t.Errorf("want a time for each setup, and why they differ:\n%s", text)
	}
	if text := textWith("holdfast", 0); !strings.Contains(text, "power cuts without replication lag") {
		t.Errorf("want only the times of plain power cuts:\n%s", text)
	}
}
