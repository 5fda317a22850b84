package result_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

type metrics = map[string]float64

// TestOutage: for how long nothing was written is told by the outage and not by
// the first ack, which may come before it; of runs that did not measure it, too.
func TestOutage(t *testing.T) {
	before := func(ms float64) []result.Event { return []result.Event{{AtMs: -ms, What: "standbys cut off"}} }
	for _, c := range []struct {
		name string
		cell result.Cell
		want string
		late bool
	}{
		{"a power cut", result.Cell{Metrics: metrics{"first_ack_ms": 480, "outage_ms": 476, "again_ms": 480}}, "no writes for 476 ms", false},
		{"a switchover", result.Cell{Metrics: metrics{"first_ack_ms": 6.1, "outage_ms": 1418.9, "again_ms": 2080, "longest_gap_ms": 1418.9}}, "no writes for 1.4 s", true},
		{"never held up", result.Cell{Metrics: metrics{"first_ack_ms": 6, "outage_ms": 14, "again_ms": 2300}}, "no writes for 14 ms", false},
		{"held up at the end", result.Cell{Metrics: metrics{"first_ack_ms": 6, "outage_ms": 2500, "outage_open": 1}}, "no writes for at least 2.5 s", true},
		{"several in one load", result.Cell{Metrics: metrics{"first_ack_ms": 300, "outage_ms": 300, "again_ms": 300, "first_ack_worst_ms": 900}}, "no writes for 900 ms", false},
		{"a fault that the lab ended", result.Cell{Metrics: metrics{"first_ack_ms": 6, "outage_ms": 102000, "again_ms": 121000, "held_ms": 120000, "not_taken_over": 1}}, "no writes for at least 1 min 42 s", true},
		{"one that nobody had to end", result.Cell{Metrics: metrics{"first_ack_ms": 6, "outage_ms": 300, "again_ms": 900, "held_ms": 120000, "not_taken_over": 1}}, "no writes for 300 ms", true},
		{"an older switchover", result.Cell{Metrics: metrics{"first_ack_ms": 6.1, "longest_gap_ms": 1418.9}}, "no writes for 1.4 s", true},
		{"an older power cut", result.Cell{Metrics: metrics{"first_ack_ms": 477.8, "longest_gap_ms": 479.4}}, "no writes for 479 ms", false},
		{"an older full disk", result.Cell{Metrics: metrics{"first_ack_ms": 5.6, "longest_gap_ms": 4484.7}}, "no writes for 4.5 s", true},
		{"commits blocked by lag", result.Cell{Params: map[string]any{"lag_ms": 1500.0}, Metrics: metrics{"first_ack_ms": 780, "outage_ms": 780, "longest_gap_ms": 2283}},
			"no writes for 2.3 s, of which 780 ms came after the fault", false},
		{"an older cut with lag", result.Cell{Metrics: metrics{"first_ack_ms": 300, "longest_gap_ms": 1801}, Events: before(1500)}, "no writes for 301 ms", false},
		{"an older one that never wrote again", result.Cell{Metrics: metrics{"longest_gap_ms": 65000}}, "writes did not resume within 1 min 5 s", false},
		{"writes first, and then never again", result.Cell{Metrics: metrics{"first_ack_ms": 6, "outage_ms": 65000, "outage_open": 1, "not_writable": 1}}, "writes did not resume within 1 min 5 s", true},
		{"a lab that stood still", result.Cell{Metrics: metrics{"lab_stalled_ms": 2500}, Events: []result.Event{{AtMs: 6, Kind: result.EventFirstAck}}}, "not timed because the lab stalled for 2.5 s", false},
		{"one fault after another", result.Cell{Experiment: result.Nemesis, Series: []result.Second{{T: -2}, {T: -1, Acked: 9}, {T: 0}}, Metrics: metrics{"first_ack_ms": 6, "outage_ms": 21, "again_ms": 21, "longest_gap_ms": 18700}},
			"during the faults, no writes for up to 18.7 s, and in 50% of the seconds; after the last fault, no writes for 21 ms", false},
		{"and a setup that stopped", result.Cell{Metrics: metrics{"lab_stalled_ms": 2500, "not_writable": 1}}, "writes did not resume", false},
	} {
		if got := c.cell.OutageText(); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
		if got := c.cell.LateOutage(); got != c.late {
			t.Errorf("%s: a write came before the outage: %v, want %v", c.name, got, c.late)
		}
	}
}

// TestSentencesOfOutages: medians count what never ended as a lower bound, and a
// lab that stood still is no setup that does not write.
func TestSentencesOfOutages(t *testing.T) {
	outage := func(ms float64, more metrics) result.Cell {
		m := metrics{"acked": 100, "lost": 0, "first_ack_ms": 6, "outage_ms": ms}
		maps.Copy(m, more)
		return cut("holdfast", 1, result.Held, m)
	}
	stalled := cut("holdfast", 1, result.Held, metrics{"acked": 100, "lost": 0, "lab_stalled_ms": 2500})
	stalled.Events = []result.Event{{AtMs: 6, Kind: result.EventFirstAck}}
	never := outage(60000, metrics{"outage_open": 1, "not_writable": 1})
	for _, c := range []struct {
		cells []result.Cell
		want  string
		not   string
	}{
		{[]result.Cell{outage(1400, nil)}, "was down for 1.4 s.", "6 ms"},
		{[]result.Cell{outage(1400, nil), outage(1500, nil), never}, "was down for 1.5 s at the median (1.4 s to ≥ 1 min); in 1 of 3 it did not resume writes", "6 ms"},
		{[]result.Cell{outage(1400, nil), never, never}, "was down for ≥ 1 min at the median (1.4 s to ≥ 1 min); in 2 of 3", ""},
		{[]result.Cell{never}, "did not resume writes", "took"},
		{[]result.Cell{outage(1400, nil), stalled}, "was down for 1.4 s; in 1 of 2 it was not timed because the lab stalled", "not seen"},
		{[]result.Cell{stalled}, "in 1 of 1 it was not timed because the lab stalled", "not seen"},
		{[]result.Cell{outage(130000, metrics{"not_taken_over": 1})}, "in 1 of 1 no failover happened before the timeout; was down for 2 min 10 s", ""},
		{[]result.Cell{outage(900, metrics{"not_rejoined": 1})}, "in 1 of 1 a node did not rejoin", ""},
	} {
		sums := result.Summarise(&result.Run{Schema: 1, Cells: c.cells})
		got := sums[len(sums)-1].Sentence // of the group
		if !strings.Contains(got, c.want) || c.not != "" && strings.Contains(got, c.not) {
			t.Errorf("want %q and no %q in\n%s", c.want, c.not, got)
		}
	}
}

// TestBoundNeedsLag: a rate of lossy faults is given where a loss could have
// shown. With standbys that are not behind, replication has nothing to lose.
func TestBoundNeedsLag(t *testing.T) {
	for _, c := range []struct {
		setup, fault string
		lag          int
		bound        bool
	}{
		{"holdfast", "host-power", 0, false}, {"holdfast", "host-power", 200, true}, {"pg-any1", "host-lost", 0, false}, {"patroni", "double-failure", 0, false},
		{"pg-single", "host-power", 0, true}, {"pg-lying-disk", "host-power", 0, true},
		{"holdfast", "partition", 0, true}, {"holdfast", "freeze", 0, true}, {"holdfast", "nemesis", 0, true},
	} {
		var cells []result.Cell
		for i := range result.MinTrialsForRisk {
			cell := cut(c.setup, i+1, result.Held, metrics{"acked": 100, "lost": 0, "first_ack_ms": 5})
			cell.Fault, cell.Params["lag_ms"] = c.fault, c.lag
			cells = append(cells, cell)
		}
		name := fmt.Sprintf("%s, %s, lag %d", c.setup, c.fault, c.lag)
		if s := first(t, cells[1:]...).Sentence; strings.Contains(s, "probability") || strings.Contains(s, "too few to estimate") != c.bound {
			t.Errorf("%s, one fault fewer: %s", name, s)
		}
		s := first(t, cells...).Sentence
		if strings.Contains(s, "the probability of loss") != c.bound || strings.Contains(s, "asynchronous replication might have lost nothing too") == c.bound {
			t.Errorf("%s: %s", name, s)
		}
	}
}
