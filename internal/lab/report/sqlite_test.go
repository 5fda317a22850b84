package report

import (
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

func TestTakeoverTable(t *testing.T) {
	cell := func(setup string, params map[string]any, takeover string) result.Cell {
		return result.Cell{Setup: setup, Experiment: "power-off", Params: params, Verdict: result.Held,
			Metrics: map[string]float64{"lost": 40, "lost_ms": 200, takeover: 700}}
	}
	groups := result.Groups(&result.Run{Cells: []result.Cell{
		cell("holdfast-sqlite", map[string]any{"interval_ms": 250, "size_mb": 1000}, "promotion_ms"),
		cell("sqlite-full", nil, "outage_ms"),
		cell("sqlite-litestream", map[string]any{"interval_ms": 1000}, "restore_ms"),
	}})
	var got []string
	for _, row := range archiveTables(groups, false)[0].Rows {
		got = append(got, row.Text[0]+": "+row.Text[len(row.Text)-1])
	}
	if want := []string{"holdfast-sqlite (1,000 MB): 700 ms", "sqlite-litestream: 700 ms"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	rows, _ := publishedFor(groups, nil)
	if !slices.ContainsFunc(rows, func(r publishedRow) bool { return r.Value == "4.1 s" && r.Ours == "700 ms" }) {
		t.Errorf("the published promotion is not beside ours: %+v", rows)
	}
}
