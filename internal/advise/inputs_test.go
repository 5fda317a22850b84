package advise

import (
	"encoding/json"
	"runtime"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"

	"github.com/holdfast-db/holdfast/internal/config"
)

// Whatever is accepted must give finite figures, or --json would fail.
func FuzzInputs(f *testing.F) {
	for _, seed := range []string{
		`{"disks":[{"steps":[{"pattern":"zero-filled","call":"fdatasync","count":1,"regimes":[{"mean_ms":2}]}]}]}`,
		`{"tcp":{"p50_ms":1e308}}`, `{"full":{"mean_ms":0.3}}`, `{"schema":1,"cells":[]}`,
	} {
		f.Add(seed, DefaultPrices)
	}
	f.Fuzz(func(t *testing.T, measurement, priceList string) {
		var in Inputs
		prices, err := config.ParsePrices("prices", []byte(priceList))
		if err != nil || in.AddJSON("input", []byte(measurement), "") != nil {
			return
		}
		for _, engine := range []Engine{Postgres, SQLite} {
			if _, err := json.Marshal(Advise(Needs{Engine: engine, GrowthGB: 1}.WithDefaults(), &in, prices)); err != nil {
				t.Error(err)
			}
		}
	})
}

// The setup is meant to recover by itself, but in this run its pod waited for the dead node.
func TestManualRecoveryAddsTheResponseTime(t *testing.T) {
	n := Needs{Engine: Postgres, Kubernetes: true}.WithDefaults()
	for mode, want := range map[result.RecoveryMode]float64{result.RecoveryAutomatic: 29 * second, result.RecoveryManual: 29*second + n.ResponseMs} {
		cell := result.Cell{Setup: "cnpg-single", Experiment: "power-off", Fault: "host-power", Verdict: result.Held, RecoveryMode: mode,
			Params: map[string]any{"disk": "cloud-volume"}, Metrics: map[string]float64{"acked": 100, "lost": 0, "first_ack_ms": 29 * second, "longest_gap_ms": 29 * second}}
		var in Inputs
		if err := in.addRun("run", &result.Run{Cells: []result.Cell{cell}}); err != nil {
			t.Fatal(err)
		}
		if got := Advise(n, &in, builtInPrices(t)).Option("pg-volume").Downtime; got.Ms != want {
			t.Errorf("%s recovery: downtime %+v, want %.0f ms", mode, got, want)
		}
	}
}

func TestRunOnOneDiskIsRefused(t *testing.T) {
	run := &result.Run{Place: &result.Place{Caveats: []string{result.CaveatOneDisk}}}
	if err := new(Inputs).addRun("run", run); err == nil || !strings.Contains(err.Error(), "one file system") {
		t.Error(err)
	}
}

func TestDenseMeasurementIsRefused(t *testing.T) {
	data := []byte(`{"disks":[` + strings.Repeat("{},", 1<<20) + "{}]}")
	for _, disk := range []Disk{"", Local} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := new(Inputs).AddJSON("disks.json", data, disk)
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; err == nil || used > uint64(len(data)) {
			t.Errorf("disk %q: got %v, and %d bytes were allocated for %d", disk, err, used, len(data))
		}
	}
}
