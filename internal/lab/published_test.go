package lab

import (
	"maps"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

func TestProgressCountsOnlyCellsThatRun(t *testing.T) {
	s := parse(t, "study: x\nsetups: [{setup: pg-single}, {setup: pg-any1}]\nexperiments: [{experiment: commit, clients: [1], repeat: 3}]\n")
	s.SkipUnsupported = true
	p, ran := mustPlan(t, s, twoServers), 0
	for i, c := range p.cells {
		if c.skip != "" {
			continue
		}
		ran++
		if n, total := p.position(i); n != ran || total != 3 || total != p.Pending(nil) {
			t.Errorf("cell %d is %d of %d", c.number, n, total)
		}
	}
	if ran != 3 || len(p.cells) != 6 {
		t.Errorf("%d of %d cells run", ran, len(p.cells))
	}
}

// TestPublishedPostgresDecides fills the study's plan with latencies that vary by 20 % between
// cells. The published ratio of a volume to a quorum, 1.64, must come out as a difference.
func TestPublishedPostgresDecides(t *testing.T) {
	const runs = 40
	plan, rng, decided := localPlan(t, builtin(t, "published-postgres")), rand.New(rand.NewPCG(1, 2)), 0
	for range runs {
		run := &result.Run{Place: &result.Place{}}
		for _, c := range plan.cells {
			if c.experiment.Name() != pairedExperiment {
				continue
			}
			ms := map[string]float64{"local-nvme": 2.23, "cloud-volume": 3.66}[c.setup.Disk] * math.Exp(0.2*rng.NormFloat64())
			cell := result.Cell{Setup: c.setup.Setup, Experiment: pairedExperiment, Repetition: c.repetition, Verdict: result.Held,
				Params: map[string]any{"disk": c.setup.Disk}, Metrics: map[string]float64{"latency_mean_ms": ms}}
			maps.Copy(cell.Params, c.params)
			run.Cells = append(run.Cells, cell)
		}
		compare(run, result.Groups(run), "latency_mean_ms")
		for _, c := range run.Comparisons {
			if c.A == "pg-single on cloud-volume, 1 client, scale 2" && c.B == "pg-any1 on local-nvme, 1 client, scale 2" && !c.NoDifference {
				decided++
			}
		}
	}
	if decided < runs*9/10 {
		t.Errorf("%d of %d runs decide the main comparison", decided, runs)
	}
}
