package report

import (
	"cmp"
	"fmt"
	"html/template"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// storageSection is what the studies of storage found: one chart for each load,
// its disks below each other.
type storageSection struct {
	Legend      []legendEntry
	Charts      []storageChart
	Upkeep      []upkeepRow
	Comparisons []diskComparison
	WhatIf      []whatIfRow
	Notes       []string
}

type storageChart struct {
	Title   string
	Looks   string
	Single  bool
	Readers bool
	Axis    template.HTML
	Rows    []storageRow
}

type storageRow struct {
	Setup, Disk, Mark  string
	N                  int
	Track              template.HTML
	TPS, Whole         cellValue
	Parts              []cellValue // in the order of storageParts
	Explained, Reading cellValue
	ReadP50, ReadP95   cellValue
}

// upkeepRow is a VACUUM or a backlog.
type upkeepRow struct {
	What, Setup, Disk, Mark string
	N                       int
	Size                    string
	Took                    cellValue
}

type whatIfRow struct{ Load, From, To, Predicted, Measured, Off, Mark string }

// storageParts are the parts in the order of the tables.
func storageParts() []string {
	return []string{result.PartReads, result.PartFlush, result.PartWrites, result.PartLocks, result.PartCPU, result.PartClient}
}

const (
	boundExperiment   = "storage-bound"
	vacuumExperiment  = "vacuum"
	backlogExperiment = "logical-backlog"
)

func isStorage(experiment string) bool {
	return slices.Contains([]string{boundExperiment, vacuumExperiment, backlogExperiment}, experiment)
}

func newStorageSection(run *result.Run, groups []result.Group) *storageSection {
	s := &storageSection{}
	byLoad := map[string][]*result.Group{}
	var loads []string
	for i := range groups {
		g := &groups[i]
		if !isStorage(g.Experiment) {
			continue
		}
		k := g.Experiment + "\x00" + loadOf(g)
		if byLoad[k] == nil {
			loads = append(loads, k)
		}
		byLoad[k] = append(byLoad[k], g)
	}
	for _, k := range loads {
		gs := byLoad[k]
		if gs[0].Experiment == boundExperiment {
			if c, ok := newStorageChart(gs); ok {
				s.Charts = append(s.Charts, c)
			}
			s.WhatIf = append(s.WhatIf, whatIfRows(gs)...)
		} else {
			s.Upkeep = append(s.Upkeep, upkeepRows(gs)...)
		}
		if c, ok := newDiskComparison(gs, run.Seed); ok {
			s.Comparisons = append(s.Comparisons, c)
		}
		s.Notes = append(s.Notes, storageNotes(run, gs)...)
	}
	if len(s.Charts)+len(s.Upkeep) == 0 {
		return nil
	}
	slices.Sort(s.Notes)
	s.Notes = slices.Compact(s.Notes)
	if len(s.Charts) > 0 {
		s.Legend = storageLegend()
	}
	return s
}

// loadOf names what groups of different disks have in common.
func loadOf(g *result.Group) string {
	var parts []string
	for _, p := range []struct{ param, format string }{
		{"script", "script %s"}, {"init", "tables of %s"}, {"clients", "%s clients"}, {"readers", "%s concurrent readers"}, {"megabytes", "%s MB"},
		{"data_to_ram", "data %s × memory"}, {"memory_mb", "memory %s MB"},
	} {
		ownTables := g.Params["init"] != nil && p.param == "data_to_ram" // their size is the script's choice
		if v := result.ParamText(g.Params[p.param]); v != "" && !ownTables {
			parts = append(parts, fmt.Sprintf(p.format, v))
		}
	}
	return strings.Join(parts, ", ")
}

func newStorageChart(groups []*result.Group) (storageChart, bool) {
	c := storageChart{Title: loadOf(groups[0]), Single: true}
	var shown []*result.Group
	var made []result.Breakdown
	top, looks := 0.0, 0.0
	for _, g := range groups {
		m, ok := result.StorageBreakdown(g)
		if !ok {
			continue
		}
		shown, made = append(shown, g), append(made, m)
		top, looks = max(top, m.Total.Ms, reachOf(m)), looks+m.Samples
		c.Single = c.Single && m.N == 1
	}
	if len(made) == 0 || top <= 0 {
		return c, false
	}
	c.Looks = result.Count(looks)
	axis := scale{hi: top * 1.05}
	ticks := niceTicks(0, axis.hi, 5)
	c.Axis = dotAxis(axis, ticks)
	for i, m := range made {
		g := shown[i]
		r := storageRow{
			Setup: g.Setup, Disk: result.DiskLabel(g.Params), Mark: mark(g.Simulated), N: m.N, Track: partsTrack(axis, ticks, m),
			TPS: figure(g, "tps"), Whole: partValue(m.Total), Explained: figure(g, "explained_pct"), Reading: figure(g, "page_read_sessions_pct"),
			ReadP50: figure(g, "read_latency_p50_ms"), ReadP95: figure(g, "read_latency_p95_ms"),
		}
		for _, name := range storageParts() {
			v := cellValue{Main: "–"}
			for _, p := range m.Parts {
				if p.Name == name {
					v = partValue(p)
				}
			}
			r.Parts = append(r.Parts, v)
		}
		_, beside := g.Spread("read_latency_p95_ms")
		c.Readers = c.Readers || beside
		c.Rows = append(c.Rows, r)
	}
	return c, true
}

func upkeepRows(groups []*result.Group) []upkeepRow {
	var rows []upkeepRow
	for _, g := range groups {
		what, took, size := "VACUUM", "vacuum_s", ""
		if g.Experiment == backlogExperiment {
			what, took = "logical backlog", "drain_s"
			if s, ok := g.Spread("backlog_mb"); ok {
				size = result.Figure(s.Median) + " MB of WAL"
			}
		} else if s, ok := g.Spread("dead_rows"); ok {
			size = result.Count(s.Median) + " dead rows"
			if mb, ok := g.Spread("data_mb"); ok {
				size += " in " + result.Figure(mb.Median) + " MB"
			}
		}
		s, ok := g.Spread(took)
		if !ok {
			continue
		}
		rows = append(rows, upkeepRow{What: what, Setup: g.Setup, Disk: result.DiskLabel(g.Params), Mark: mark(g.Simulated), N: s.N, Size: size, Took: figure(g, took)})
	}
	return rows
}

// storageNotes say why a ratio differs from the published one.
func storageNotes(run *result.Run, groups []*result.Group) []string {
	var notes []string
	for _, g := range groups {
		busy, ok := g.Spread("busy_pct")
		if g.Experiment == boundExperiment && ok && busy.Median >= 85 {
			meaning := "so they were the bottleneck and not the disk"
			if waitsMostlyForDisk(g) {
				meaning = "which can make the disk seem slower than it is"
			}
			notes = append(notes, fmt.Sprintf("On %s, %s, the %s CPUs were %s %% busy, %s.",
				result.DiskLabel(g.Params), loadOf(g), cmp.Or(run.Environment["cores"], "few"), result.Figure(busy.Median), meaning))
		}
		limit, capped := g.Spread("disk_iops_cap")
		iops, have := g.Spread("disk_iops")
		if g.Experiment == boundExperiment && capped && have && iops.Median >= 0.85*limit.Median {
			notes = append(notes, fmt.Sprintf("On %s, %s, the disk ran at %s of its %s provisioned IOPS, so it was the bottleneck.",
				result.DiskLabel(g.Params), loadOf(g), result.Count(iops.Median), result.Count(limit.Median)))
		}
	}
	return notes
}

func waitsMostlyForDisk(g *result.Group) bool {
	median := func(metric string) float64 {
		s, _ := g.Spread(metric)
		return s.Median
	}
	return median("page_read_ms")+median("commit_flush_ms")+median("data_write_ms") > median("cpu_ms")
}

// whatIfRows hold what was predicted on one disk against what was measured on
// another, where both ran.
func whatIfRows(groups []*result.Group) []whatIfRow {
	var rows []whatIfRow
	for _, from := range groups {
		for _, to := range groups {
			mid, low, high := result.WhatIfMetrics(to.Disk())
			p, ok := from.Spread(mid)
			m, measured := to.Spread("latency_mean_ms")
			if from == to || !ok || !measured || m.Median <= 0 {
				continue
			}
			row := whatIfRow{
				Load: loadOf(from), From: result.DiskLabel(from.Params), To: result.DiskLabel(to.Params), Mark: mark(to.Simulated),
				Predicted: result.Figure(p.Median), Measured: result.Figure(m.Median), Off: signedPercent(p.Median/m.Median - 1),
			}
			lo, hasLow := from.Spread(low)
			hi, hasHigh := from.Spread(high)
			if hasLow && hasHigh { // older runs have no range
				row.Predicted, row.Off = result.Figure(lo.Median)+"–"+result.Figure(hi.Median), "none"
				if nearest := min(max(m.Median, lo.Median), hi.Median); nearest != m.Median {
					row.Off = signedPercent(nearest/m.Median - 1)
				}
			}
			rows = append(rows, row)
		}
	}
	return rows
}

func signedPercent(v float64) string {
	return strings.Replace(fmt.Sprintf("%+.0f %%", 100*v), "-", "−", 1)
}

func storageLegend() []legendEntry {
	words := map[string]string{
		result.PartReads:  "page reads: waiting for pages in neither shared buffers nor the page cache",
		result.PartFlush:  "flush: waiting for the WAL flush, including group commit",
		result.PartWrites: "data writes: backends writing dirty pages to free buffers",
		result.PartLocks:  "locks: row locks and lightweight locks",
		result.PartCPU:    "CPU: running or waiting to run",
		result.PartClient: "rest: client, round trips and sampling error, so it can be negative",
	}
	var out []legendEntry
	for _, p := range storageParts() {
		out = append(out, legendEntry{svg(fmt.Sprintf(`<svg class="key" width="22" height="12" aria-hidden="true"><rect class="%s" width="22" height="12"/></svg>`, partClass(p))), words[p]})
	}
	return out
}
