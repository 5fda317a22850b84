package provecmd

import (
	"fmt"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// sumOf is what the cells of a cumulative study come to, over all of its runs.
func sumOf(run *result.Run) string {
	sum := map[string]float64{}
	slowest, judged, stopped, untimed := 0.0, 0, 0, 0
	atLeast := "at most"
	under, silent, storms := 0.0, 0.0, 0
	for i := range run.Cells {
		c := &run.Cells[i]
		if c.Verdict == result.Unknown || c.Verdict == result.Invalid {
			continue
		}
		judged++
		for _, m := range []string{"faults", "acked", "lost", "ghost", "phantom", "duplicated", "not_rejoined"} {
			sum[m] += c.Metrics[m]
		}
		if ms, share, ok := c.UnderFaults(); ok {
			under, silent, storms = max(under, ms), silent+share, storms+1
		}
		ms, open, timed := c.Outage()
		switch {
		case c.Stopped():
			stopped++
		case !timed:
			untimed++
		default:
			if slowest = max(slowest, ms); open && ms == slowest {
				atLeast = "or longer"
			}
		}
	}
	parts := []string{fmt.Sprintf("Total of %d cells in %d runs: %s faults, %s acknowledged writes, %s lost, %s ghosts, %s phantoms, %s duplicates",
		judged, run.Extended+1, result.Count(sum["faults"]), result.Count(sum["acked"]), result.Count(sum["lost"]), result.Count(sum["ghost"]),
		result.Count(sum["phantom"]), result.Count(sum["duplicated"]))}
	if storms > 0 {
		parts = append(parts, fmt.Sprintf("longest downtime during faults %.1f s, no writes in %.0f%% of the seconds", under/1000, 100*silent/float64(storms)))
	}
	if timed := judged - stopped - untimed; timed > 0 {
		parts = append(parts, fmt.Sprintf("downtime after a cell's last fault %.1f s %s", slowest/1000, atLeast))
	}
	if stopped > 0 {
		parts = append(parts, fmt.Sprintf("%d cells in which writes never resumed", stopped))
	}
	if untimed > 0 {
		parts = append(parts, fmt.Sprintf("%d cells not timed because the lab stalled", untimed))
	}
	parts = append(parts, fmt.Sprintf("a node did not rejoin in %s cells", result.Count(sum["not_rejoined"])), fmt.Sprintf("%d cells without a verdict", len(run.Cells)-judged+len(run.Skipped)))
	return strings.Join(parts, "; ") + "."
}
