package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// storageSection holds the results of the storage experiments, with one chart for each load.
type storageSection struct {
	Legend      []legendEntry
	Charts      []breakdownChart
	Upkeep      table
	Comparisons []diskComparison
	WhatIf      table
	Source      string // for the published columns; HTML links to it instead
	Notes       []string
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
	s := &storageSection{
		Upkeep: table{Name: "VACUUM and logical backlog", Caption: wording{Text: "VACUUM and logical backlog (medians and ranges)"}},
		WhatIf: table{Name: "Predictions", Caption: wording{
			Text: "What-if: predicted by a diagnosis on the first disk, and measured on the second (ms)",
			HTML: "Predicted from the diagnosis on the first disk, by the model of “holdfast diagnose”, and measured with the same load on the second. " +
				"A range runs from the model’s best case to its worst. Its error is that of the nearer end, if the measurement lies outside.",
		}},
	}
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
			s.addWhatIfs(gs)
		} else {
			s.addUpkeep(gs)
		}
		if c, ok := newDiskComparison(gs, run.Seed); ok {
			s.Comparisons = append(s.Comparisons, c)
		}
		s.Notes = append(s.Notes, storageNotes(run, gs)...)
	}
	if len(s.Charts)+len(s.Upkeep.Rows) == 0 {
		return nil
	}
	if slices.ContainsFunc(s.Comparisons, func(c diskComparison) bool { return c.Published }) {
		s.Source = diskSource()
	}
	slices.Sort(s.Notes)
	s.Notes = slices.Compact(s.Notes)
	if len(s.Charts) > 0 {
		s.Legend = storageLegend()
	}
	return s
}

// loadOf describes a storage group's load, without its disk.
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

func newStorageChart(groups []*result.Group) (c breakdownChart, ok bool) {
	shown := c.draw(groups, result.StorageBreakdown, func(g *result.Group) string { return result.DiskLabel(g.Params) })
	readers := slices.ContainsFunc(shown, func(g groupBreakdown) bool { return len(g.Values("read_latency_p95_ms")) > 0 })
	subject := "a transaction"
	if readers {
		subject = "updates and reads together"
	}
	c.Title, c.Caption = loadOf(groups[0]), "Mean latency of "+subject+" in ms, "+c.Caption
	c.Table = table{Name: "Storage-bound, " + c.Title, Class: "wide", Caption: wording{
		Text: "Storage-bound, " + c.Title + ": mean latency in ms, by wait event. " +
			"“rest” is the total minus the other parts; sampling error can make it negative. " +
			"“explained” is the share of the latency that “holdfast diagnose” accounted for. " +
			"“reading” is the share of sessions waiting for a page read. “p95”, if shown, is the readers’ latency.",
	}}
	for _, g := range shown {
		disk, kind := result.DiskLabel(g.Params), mark(g.Simulated)
		explained, reading := figure(g.Group, "explained_pct"), figure(g.Group, "page_read_sessions_pct")
		c.Table.add(
			col("disk", "Disk").label(disk).small(g.Setup+", "+kind).inText(disk+tilde(kind)),
			col("", "runs").number(fmt.Sprint(g.N)),
			col("tps", "tps").value(figure(g.Group, "tps")),
			col("total", "total\nms").value(partValue(g.Total)),
			col("reads", "page reads\nms").value(g.part(result.PartReads, notMeasured)),
			col("flush", "flush\nms").value(g.part(result.PartFlush, notMeasured)),
			col("writes", "data writes\nms").value(g.part(result.PartWrites, notMeasured)),
			col("locks", "locks\nms").value(g.part(result.PartLocks, notMeasured)),
			col("cpu", "CPU\nms").value(g.part(result.PartCPU, notMeasured)),
			col("rest", "rest\nms").value(g.part(result.PartClient, notMeasured)),
			col("explained", "explained\n%").value(explained).inText(explained.Main+" %"),
			col("reading", "reading\n%").value(reading).inText(reading.Main+" %"),
			col("", "reader p50\nms").value(figure(g.Group, "read_latency_p50_ms")).when(readers),
			col("p95", "reader p95\nms").value(figure(g.Group, "read_latency_p95_ms")).when(readers),
		)
	}
	return c, len(shown) > 0
}

// addUpkeep adds a row for each VACUUM or logical backlog.
func (s *storageSection) addUpkeep(groups []*result.Group) {
	for _, g := range groups {
		what, took, size := "VACUUM", "vacuum_s", ""
		if g.Experiment == backlogExperiment {
			what, took = "logical backlog", "drain_s"
			if mb, ok := g.Spread("backlog_mb"); ok {
				size = result.Figure(mb.Median) + " MB of WAL"
			}
		} else if dead, ok := g.Spread("dead_rows"); ok {
			size = result.Count(dead.Median) + " dead rows"
			if mb, ok := g.Spread("data_mb"); ok {
				size += " in " + result.Figure(mb.Median) + " MB"
			}
		}
		if runs := len(g.Values(took)); runs > 0 {
			s.Upkeep.add(
				col("task", "Task").label(what),
				col("disk", "disk").words(result.DiskLabel(g.Params)).marked(mark(g.Simulated)),
				col("size", "size").words(size),
				col("", "runs").number(fmt.Sprint(runs)),
				col("seconds", "took\ns").valueAndSpread(figure(g, took)),
				col("runs", "").number(fmt.Sprint(runs)),
			)
		}
	}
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
		if atCap := capped && have && iops.Median >= 0.85*limit.Median; g.Experiment == boundExperiment && atCap {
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

// addWhatIfs compares the latency that was predicted on one disk for another with the one measured there.
func (s *storageSection) addWhatIfs(groups []*result.Group) {
	for _, from := range groups {
		for _, to := range groups {
			mid, low, high := result.WhatIfMetrics(to.Disk())
			p, hasPrediction := from.Spread(mid)
			m, _ := to.Spread("latency_mean_ms")
			if from == to || !hasPrediction || m.Median <= 0 {
				continue
			}
			predicted, miss := result.Figure(p.Median), signedPercent(p.Median/m.Median-1)
			lo, hasLow := from.Spread(low)
			hi, hasHigh := from.Spread(high)
			if hasLow && hasHigh { // older runs have no range
				predicted, miss = result.Figure(lo.Median)+"–"+result.Figure(hi.Median), "none"
				if nearest := min(max(m.Median, lo.Median), hi.Median); nearest != m.Median {
					miss = signedPercent(nearest/m.Median - 1)
				}
			}
			fromDisk, toDisk := result.DiskLabel(from.Params), result.DiskLabel(to.Params)
			s.WhatIf.add(
				col("", "From").label(fromDisk),
				col("disks", "to").words(toDisk).inText(fromDisk+" → "+toDisk).marked(mark(to.Simulated)),
				col("load", "load").words(loadOf(from)),
				col("predicted", "predicted\nms").number(predicted),
				col("measured", "measured\nms").number(result.Figure(m.Median)),
				col("error", "error").number(miss),
			)
		}
	}
}

func signedPercent(v float64) string {
	return strings.Replace(fmt.Sprintf("%+.0f %%", 100*v), "-", "−", 1)
}

func storageLegend() []legendEntry {
	return []legendEntry{
		colourKey(partClass(result.PartReads), "page reads: waiting for pages in neither shared buffers nor the page cache"),
		colourKey(partClass(result.PartFlush), "flush: waiting for the WAL flush, including group commit"),
		colourKey(partClass(result.PartWrites), "data writes: backends writing dirty pages to free buffers"),
		colourKey(partClass(result.PartLocks), "locks: row locks and lightweight locks"),
		colourKey(partClass(result.PartCPU), "CPU: running or waiting to run"),
		colourKey(partClass(result.PartClient), "rest: client, round trips and sampling error, so it can be negative"),
	}
}
