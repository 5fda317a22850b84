package diagnose

import (
	"fmt"
	"math"
	"slices"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

// overdueTable describes a table with over three times the dead rows that should start autovacuum.
// A busy queue has that many between two runs, so it leaves out one that was vacuumed lately.
func (a *assessor) overdueTable(tables []Row) (name, text string) {
	factor, base := a.number("autovacuum_vacuum_scale_factor", 0.2), a.number("autovacuum_vacuum_threshold", 50)
	for _, r := range tables {
		if dead, live := mustNum(r, "dead"), mustNum(r, "live"); postgres.VacuumOverdue(dead, live, base, factor) && mustNum(r, "vacuumed_lately") == 0 {
			return r.Text("table"), fmt.Sprintf("%s has %s dead and %s live rows, over three times the autovacuum threshold", r.Text("table"), count(dead), count(live))
		}
	}
	return "", ""
}

// vacuumHazards finds dead rows that nothing holds back and nothing removes, and a vacuum that runs unthrottled.
func (a *assessor) vacuumHazards() {
	if busy := float64(a.vacuumBusy) / float64(max(len(a.e.Samples), 1)); busy >= 0.5 {
		a.report(hazard{cause: CauseVacuumRunning, level: Warning, name: "vacuum running",
			text:   fmt.Sprintf("Vacuum competes for the disk and the CPUs (%s at work)", plural(math.Round(busy), "worker")),
			advice: "See pg_stat_progress_vacuum. Let it finish, or throttle it with vacuum_cost_delay or autovacuum_vacuum_cost_delay."})
		return
	}
	if a.e.End == nil || a.vacuums > len(a.e.Samples)/2 || slices.ContainsFunc(a.hazard, func(h hazard) bool { return h.cause == CauseVacuum }) {
		return
	}
	if name, text := a.overdueTable(a.e.End.Views["tables"]); name != "" {
		advice := "Run VACUUM on " + name + ". Check its autovacuum_enabled option, and consider a lower autovacuum_vacuum_cost_delay."
		if a.e.setting("autovacuum") == "off" {
			advice = "Turn autovacuum on, and run VACUUM on " + name + "."
		}
		a.report(hazard{cause: CauseVacuumBehind, level: Warning, name: "vacuum behind", text: "The table " + text, advice: advice, severe: true})
	}
}

// heldThroughout reports whether a session that is hidden from this role kept one snapshot or transaction id during the window.
func (a *assessor) heldThroughout(end Row) bool {
	age := func(r Row) float64 { return max(mustNum(r, "xmin_age"), mustNum(r, "xid_age")) }
	return end.Text("backend") == "" && end.Text("user") != "" && end.Text("database") != "" && slices.ContainsFunc(a.e.Begin.Views["holders"], func(begin Row) bool {
		return mustNum(begin, "pid") == mustNum(end, "pid") && mustNum(begin, "oldest") == mustNum(end, "oldest") && age(end) > age(begin)
	})
}
