package report

import (
	"fmt"
	"maps"
	"math"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// studyRun collects cells in the shape of a built-in study.
type studyRun struct{ *result.Run }

func newStudyRun(study string) studyRun {
	return studyRun{&result.Run{Schema: result.Schema, Study: study, Finished: "2026-01-31T13:00:00Z", Simulated: true}}
}

func (r studyRun) add(setup, experiment string, params map[string]any, repeat int, metrics map[string]float64) {
	for n := 1; n <= repeat; n++ {
		c := result.Cell{Setup: setup, Experiment: experiment, Repetition: n, Simulated: true, Verdict: result.Held, Params: params, Metrics: map[string]float64{}}
		maps.Copy(c.Metrics, metrics)
		if experiment == "commit" {
			c.Metrics["latency_mean_ms"] *= 1 + float64((n+len(setup))%3-1)/50
		} else {
			c.Fault, c.RecoveryMode = "host-power", result.RecoveryManual
		}
		r.Cells = append(r.Cells, c)
	}
}

func sqliteStudy() studyRun {
	r := newStudyRun("published-sqlite")
	cut := func(lost float64) map[string]float64 {
		return map[string]float64{"acked": 600, "lost": lost, "lost_ms": 5 * lost, "outage_ms": 900, "first_ack_ms": 900, "promotion_ms": 700}
	}
	for disk, ms := range map[string]float64{"local-nvme": 0.4, "cloud-volume": 2.8} {
		for _, setup := range []string{"sqlite-full", "sqlite-normal"} {
			r.add(setup, "commit", map[string]any{"disk": disk, "clients": 1}, 5, map[string]float64{"latency_mean_ms": ms})
			r.add(setup, "power-off", map[string]any{"disk": disk}, 3, cut(0))
		}
	}
	for _, setup := range []string{"sqlite-litestream", "sqlite-litestream-follow", "holdfast-sqlite"} {
		r.add(setup, "commit", map[string]any{"disk": "local-nvme", "clients": 1, "interval_ms": 250}, 5, map[string]float64{"latency_mean_ms": 0.5})
		r.add(setup, "power-off", map[string]any{"disk": "local-nvme", "interval_ms": 250}, 4, cut(30))
		r.add(setup, "power-off", map[string]any{"disk": "local-nvme", "interval_ms": 1000}, 4, cut(120))
		r.add(setup, "power-off", map[string]any{"disk": "local-nvme", "interval_ms": 1000, "size_mb": 1000}, 1, cut(190))
		r.add(setup, result.SiteLoss, map[string]any{"disk": "local-nvme", "interval_ms": 1000, "size_mb": 100}, 1, cut(50))
	}
	for _, setup := range []string{"rqlite", "rqlite-queue"} {
		r.add(setup, "commit", map[string]any{"disk": "local-nvme", "clients": 1}, 5, map[string]float64{"latency_mean_ms": 3})
		r.add(setup, "power-off", map[string]any{"disk": "local-nvme"}, 3, cut(0))
	}
	return r
}

func postgresStudy() studyRun {
	r := newStudyRun("published-postgres")
	for disk, flush := range map[string]float64{"local-nvme": 0.4, "cloud-volume": 3.4} {
		for setup, flushes := range map[string]float64{"pg-single": 1, "pg-async": 1, "pg-remote-write": 1, "pg-sync": 2, "pg-any1": 2, "pg-remote-apply": 2, "holdfast": 2} {
			for _, clients := range []int{1, 8, 32} {
				params := map[string]any{"disk": disk, "clients": clients, "workload": "simple-update"}
				r.add(setup, "commit", params, 8, map[string]float64{"latency_mean_ms": 1 + flushes*flush, "tps": 500})
			}
		}
	}
	for setup, disk := range map[string]string{"pg-async": "local-nvme", "pg-any1": "local-nvme", "holdfast": "local-nvme", "pg-volume": "cloud-volume"} {
		r.add(setup, "power-off", map[string]any{"disk": disk}, 2, map[string]float64{"acked": 2400, "lost": 0, "outage_ms": 900, "first_ack_ms": 900})
	}
	return r
}

func shortText(t rapid.TB, run *result.Run) string {
	var b strings.Builder
	if err := Short(&b, run, TextOptions{}); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }

func TestPublishedStudiesEndOnOneScreen(t *testing.T) {
	for run, wants := range map[studyRun][]string{
		sqliteStudy(): {"sqlite-full 0.40 ms 0.33–0.38 ms 0 of 1,800 – 900 ms* –", "holdfast-sqlite, 250 ms 0.50 ms – last 150 ms 100 ms 900 ms* 1 s",
			"sqlite-litestream, 1 s – – last 600 ms 110–645 ms", "committed 7.00 times as fast as sqlite-full on cloud-volume", "3 more setups or sizes"},
		postgresStudy(): {"pg-any1 1.80 ms 2.23 ms 0 of 4,800 0 900 ms* 66 s", "pg-single, volume 4.40 ms 3.66 ms",
			"holdfast on local-nvme committed 2.44 times as fast as pg-single on cloud-volume", "CloudNativePG"},
	} {
		short := shortText(t, run.Run)
		if strings.Count(short, "\n") > 28 {
			t.Errorf("%s does not fit one screen:\n%s", run.Study, short)
		}
		for _, want := range wants {
			if !strings.Contains(oneLine(short), want) {
				t.Errorf("%s lacks %q:\n%s", run.Study, want, short)
			}
		}
		var page strings.Builder
		if err := HTML(&page, run.Run); err != nil {
			t.Fatal(err)
		}
		top, rest, _ := strings.Cut(page.String(), `<details id="details">`)
		if strings.Count(top, "<table") != 1 || !strings.Contains(top, `id="answer-latency"`) || !strings.Contains(rest, `id="published"`) {
			t.Errorf("%s: the page does not open with one table and its chart", run.Study)
		}
	}
}

func TestOneScreenHidesNoBrokenPromise(t *testing.T) {
	run := sqliteStudy()
	for i, c := range run.Cells {
		if c.Setup == "holdfast-sqlite" && c.Experiment == result.SiteLoss {
			run.Cells[i].Verdict = result.Broken
		}
	}
	if short := oneLine(shortText(t, run.Run)); !strings.Contains(short, "BROKEN by holdfast-sqlite on local-nvme (site-loss)") || strings.Contains(short, "No setup broke") {
		t.Error(short)
	}
}

func TestLossesOfDifferentIntervalsAreNotAdded(t *testing.T) {
	run := sqliteStudy()
	run.Study = "mine"
	var got []string
	for _, row := range newOverview(result.Groups(run.Run)).Rows {
		if strings.HasPrefix(row.Setup, "holdfast-sqlite") && row.FaultCount != "1" {
			got = append(got, row.Setup+": "+row.Lost)
		}
	}
	if want := "[holdfast-sqlite, 250 ms: 120 holdfast-sqlite, 1 s: 480]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
	if short := oneLine(shortText(t, run.Run)); !strings.Contains(short, "120 of 2,400") || strings.Contains(short, "790") {
		t.Error(short)
	}
}

// TestSentenceIsTheQuotientOfTheTable divides the printed latencies, as a reader would.
func TestSentenceIsTheQuotientOfTheTable(t *testing.T) {
	latency := regexp.MustCompile(`(?m)^(?:Postgres, network volume|holdfast cluster, NVMe) +([\d.]+) ms`)
	ratio := regexp.MustCompile(`(?:committed|ratio) ([\d.]+).*? interval ([\d.]+)–([\d.,]+)\)`)
	number := func(text string) float64 {
		v, _ := strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64)
		return v
	}
	rapid.Check(t, func(t *rapid.T) {
		run := demoRun()
		for i, c := range run.Cells {
			if c.Experiment == "commit" {
				c.Metrics["latency_mean_ms"] *= rapid.Float64Range(0.5, 3).Draw(t, "factor")
				if c.Repetition == 3 && rapid.IntRange(0, 3).Draw(t, "invalid") == 0 {
					run.Cells[i].Verdict = result.Invalid
				}
			}
		}
		short := shortText(t, run)
		rows, said := latency.FindAllStringSubmatch(short, -1), ratio.FindStringSubmatch(oneLine(short))
		if len(rows) != 2 || said == nil {
			t.Fatalf("cannot read:\n%s", short)
		}
		a, b, point := number(rows[0][1]), number(rows[1][1]), number(said[1])
		if math.Abs(max(a, b)/min(a, b)-point) > 0.0051 || point < number(said[2]) || point > number(said[3]) {
			t.Fatalf("%v and %v ms, but:\n%s", a, b, short)
		}
	})
}
