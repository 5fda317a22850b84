package report

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// grid is a table with one row per group, rendered alike in text and HTML.
type grid struct {
	Title, Note string
	Columns     []string
	Rows        []gridRow
}

type gridRow struct {
	IDs         []string // anchors of the row's cells
	Label, Mark string
	Values      []cellValue
}

func gridTables(grids []grid) []table {
	var tables []table
	for _, g := range grids {
		t := table{Title: g.Title, Name: cmp.Or(g.Title, "More metrics"), Class: "wide", Caption: wording{Text: g.Title}}
		if g.Note != "" {
			t.Caption = wording{Text: g.Title + " (" + g.Note + ")", HTML: "Values are " + g.Note + "."}
		}
		for _, r := range g.Rows {
			fields := []field{col("setup", "Setup").label(r.Label).marked(r.Mark)}
			fields[0].Anchors = r.IDs
			for i, v := range r.Values {
				f := namedCol(g.Columns[i]).value(v)
				if v.Spread != "" {
					f.Text += "\n(" + v.Spread + ")"
				}
				fields = append(fields, f)
			}
			t.add(fields...)
		}
		tables = append(tables, t)
	}
	return tables
}

// groupLabel names a group among others of its experiment.
func groupLabel(g *result.Group) string {
	return strings.TrimSuffix(result.On(g.Setup, g.Params)+", "+g.Conditions(), ", ")
}

// byExperiment returns the selected groups, one list per experiment.
func byExperiment(groups []result.Group, selected func(*result.Group) bool) [][]*result.Group {
	byName := map[string][]*result.Group{}
	for i := range groups {
		if g := &groups[i]; selected(g) {
			byName[g.Experiment] = append(byName[g.Experiment], g)
		}
	}
	var lists [][]*result.Group
	for _, name := range sorted(byName) {
		lists = append(lists, byName[name])
	}
	return lists
}

// faultMetrics are common to all fault experiments and shown in the fault sections.
var faultMetrics = strings.Fields(`acked refused unknown lost recovered ghost phantom duplicated lost_ms outage_ms again_ms
	baseline_gap_ms longest_gap_ms outage_open longest_gap_open first_ack_ms first_ack_worst_ms sustained_ms detected_ms promoted_ms
	held_ms rejoined_ms acked_during beside_acked beside_acked_during faults not_writable not_taken_over not_rejoined no_survivors
	lab_stalled_ms cut_ms latency_mean_ms latency_p50_ms latency_p99_ms latency_p999_ms`)

// gridColumns is how many metrics fit beside a label in a terminal.
const gridColumns = 4

// metricGrids tabulates the metrics that no other section knows, for the selected groups.
func metricGrids(groups []result.Group, ids cellIDs, selected func(*result.Group) bool) []grid {
	var grids []grid
	for _, list := range byExperiment(groups, selected) {
		if slices.Contains([]string{"commit", "flush", "round-trip"}, list[0].Experiment) {
			continue
		}
		all, names := pool(list), map[string]float64{}
		for _, c := range all.Usable() {
			maps.Copy(names, c.Metrics)
		}
		fault := all.IsFault()
		maps.DeleteFunc(names, func(name string, _ float64) bool { return fault && slices.Contains(faultMetrics, name) })
		chunks := slices.Collect(slices.Chunk(sorted(names), gridColumns))
		if len(chunks) == 0 && !fault {
			chunks = [][]string{nil} // failed cells still need their row and anchors
		}
		for i, metrics := range chunks {
			t := metricGrid(list, metrics)
			if i == 0 {
				t.Title, t.Note = all.Experiment, "medians and ranges over repetitions"
			}
			if i == 0 && !fault {
				t.addVerdicts(list, ids)
			}
			grids = append(grids, t)
		}
	}
	return grids
}

func metricGrid(groups []*result.Group, metrics []string) grid {
	var t grid
	for _, name := range metrics {
		t.Columns = append(t.Columns, metricName(name))
	}
	for _, g := range groups {
		row := gridRow{Label: groupLabel(g), Mark: mark(g.Simulated)}
		for _, name := range metrics {
			row.Values = append(row.Values, figure(g, name))
		}
		t.Rows = append(t.Rows, row)
	}
	return t
}

// addVerdicts adds a verdict column and the cells' anchors. groups has one entry per row.
func (t *grid) addVerdicts(groups []*result.Group, ids cellIDs) {
	t.Columns = append(t.Columns, "verdict")
	for i, g := range groups {
		b := groupBadge(g)
		t.Rows[i].IDs = ids.of(g)
		t.Rows[i].Values = append(t.Rows[i].Values, cellValue{Main: b.label()})
	}
}

// milestones are the columns of a timeline, in the order of a recovery.
var milestones = []struct {
	kind  result.EventKind
	title string
}{
	{result.EventNodeNotReady, "not ready"}, {result.EventFailoverStarted, "failover"},
	{result.EventVolumeDetached, "detached"}, {result.EventVolumeAttached, "attached"},
	{result.EventPromoted, "new primary"}, {result.EventFirstAck, "first write"},
	{result.EventPowerOn, "power on"}, {result.EventRejoined, "rejoined"}, {result.EventResynchronised, "resynced"},
}

// timelines tabulates the typed events of each fault experiment. It omits those
// that have only a promotion and a first write, which the fault tables show.
func timelines(groups []result.Group) []grid {
	var grids []grid
	for _, list := range byExperiment(groups, (*result.Group).IsFault) {
		t := metricGrid(list, nil)
		t.Title, t.Note = "Timeline of "+list[0].Experiment, "seconds after the fault; medians and ranges"
		for i, g := range list {
			if g.WaitsForOperator() {
				t.Rows[i].Label += ", scripted recovery"
			}
		}
		all, informative := pool(list), false
		for _, m := range milestones {
			if len(all.EventTimes(m.kind)) == 0 {
				continue
			}
			informative = informative || m.kind != result.EventPromoted && m.kind != result.EventFirstAck
			t.Columns = append(t.Columns, m.title)
			for i, g := range list {
				s, ok := result.SpreadOf(g.EventTimes(m.kind))
				t.Rows[i].Values = append(t.Rows[i].Values, valueOf(s, ok, func(ms float64) string { return result.Figure(ms / 1000) }))
			}
		}
		if informative {
			grids = append(grids, t)
		}
	}
	return grids
}
