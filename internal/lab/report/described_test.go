package report_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/report"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// describedRun has an engine, a place and an experiment that the report does not know.
func describedRun(t *testing.T) *result.Run {
	t.Helper()
	disk := map[string]any{"disk": "ssd"}
	data, err := result.Encode(&result.Run{
		Schema: result.Schema, Study: "published-kubernetes",
		Place: &result.Place{Name: "rack", Caveats: []string{result.CaveatEmulation}, Hosts: []result.Host{{Name: "a", Facts: map[string]string{"kernel": "6.1"}}}},
		Cost:  &result.Cost{Amount: 0.41, Currency: "EUR", Note: "with <b>VAT"},
		Setups: []result.Setup{
			{Name: "a-control", Control: true}, {Name: "cnpg", Order: 2}, {Name: "zebra", Engine: "ZebraDB", Order: 1, Caveats: []string{"ZebraDB is unverified."}},
		},
		Cells: []result.Cell{
			{Setup: "a-control", Experiment: "compact", Params: disk, Verdict: result.Broken},
			{Setup: "zebra", Experiment: "compact", Params: disk, Verdict: result.Held, Metrics: map[string]float64{"compact_ms": 1234}},
			{Setup: "cnpg", Experiment: "power-off", Params: disk, Verdict: result.Held, Fault: "host-power", Evidence: result.EvidenceVM,
				Metrics: map[string]float64{"acked": 900, "lost": 0, "outage_ms": 44_000, "evicted_s": 17.5},
				Events:  []result.Event{{Kind: result.EventFault}, {AtMs: 41_200, Kind: result.EventNodeNotReady}, {AtMs: 44_000, Kind: result.EventFirstAck}}},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	run, err := result.Decode(data)
	if err != nil {
		t.Fatal(err)
	}
	return run
}

func TestRunDescribesItself(t *testing.T) {
	run := describedRun(t)
	var short bytes.Buffer
	if err := report.Short(&short, run, report.TextOptions{}); err != nil {
		t.Fatal(err)
	}
	t.Log(&short)
	for name, out := range map[string]string{"short": short.String(), "text": text(t, run, report.TextOptions{}), "html": visible(html(t, run))} {
		out = strings.Join(strings.Fields(out), " ")
		wants := []string{"Place: rack. Evidence level: vm", "Cost: 0.41 EUR (with <b>VAT).", result.CaveatEmulation, "66 s"}
		if name != "short" {
			wants = append(wants, "compact (ms)", "1,234", "not ready first write", "41.2 44.0", "57.4 s", "41.2 s", "0 of 112,483",
				"evicted (s)", "17.5", "kernel 6.1", "ZebraDB is unverified.")
		}
		for _, want := range wants {
			if !strings.Contains(out, want) {
				t.Errorf("%s lacks %q", name, want)
			}
		}
		if strings.Contains(out, "namespaces") || strings.Contains(out, "one machine") {
			t.Errorf("%s describes the local place", name)
		}
	}
}

func TestDescriptionsDecideOrderAndControls(t *testing.T) {
	run := describedRun(t)
	var order []string
	for _, g := range result.Groups(run) {
		order = append(order, g.Setup)
	}
	if !slices.Equal(order, []string{"zebra", "cnpg", "a-control"}) {
		t.Errorf("order: %v", order)
	}
	run.Study = result.StudySelftest
	if got := result.Exit(run); got != result.Held {
		t.Errorf("a self-test that caught its control is %s", got)
	}
	run.Setups, run.Cells = run.Setups[1:], run.Cells[1:]
	if got := result.Exit(run); got != result.Unknown {
		t.Errorf("a self-test without controls is %s", got)
	}
}

func TestOnlyTheLocalPlaceClaimsSimulatedDisks(t *testing.T) {
	for place, want := range map[string]bool{"local": true, "qemu": false, "kubernetes": false} {
		run := describedRun(t)
		run.Place.Name, run.Simulated, run.Cells = place, true, run.Cells[2:]
		run.Cells[0].Simulated = true
		for _, out := range []string{text(t, run, report.TextOptions{}), visible(html(t, run))} {
			out = strings.Join(strings.Fields(out), " ")
			if !strings.Contains(out, "All figures are simulated") || strings.Contains(out, "on simulated disks") != want {
				t.Errorf("%s: %s", place, out)
			}
		}
	}
}

func TestRepeatedFaultsAreCounted(t *testing.T) {
	for _, c := range []struct {
		faults, lost float64
		want         string
	}{
		{5, 0, "Lost nothing in 5 power cuts"},
		{5, 0, "missing after 5 power cuts"},
		{5, 0, "timing the first of each repetition"},
		{3, 7, "Lost 7 of 900 acknowledged writes in 3 power cuts"},
		{0, 0, "Lost nothing in 1 power cut "},
	} {
		run := describedRun(t)
		run.Cells, run.Summary = run.Cells[2:], nil
		cell := &run.Cells[0]
		cell.Params["repeat_in_load"], cell.Metrics["faults"], cell.Metrics["lost"] = 5, c.faults, c.lost
		if out := strings.Join(strings.Fields(visible(html(t, run))), " "); !strings.Contains(out, c.want) {
			t.Errorf("%q is missing in: %s", c.want, out)
		}
	}
}
