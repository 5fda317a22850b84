package report

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// commitGroups returns the commit groups, ordered by number of clients.
func commitGroups(groups []result.Group) []*result.Group {
	var all []*result.Group
	clients, by := commitsBy(groups)
	for _, n := range clients {
		all = append(all, by[n]...)
	}
	return all
}

func clientsOf(g *result.Group) float64 {
	n, _ := result.Number(g.Params["clients"])
	return n
}

// severalLoads reports whether commits ran under more than one load, so that the overview omits some.
func severalLoads(groups []result.Group) bool {
	all := commitGroups(groups)
	return slices.ContainsFunc(all, func(g *result.Group) bool { return clientsOf(g) != clientsOf(all[0]) || g.Extra != "" })
}

// commitTable lists every commit group. Text shows it only if the overview cannot show them all.
func commitTable(groups []result.Group) table {
	t := table{Name: "All commit measurements", Class: "wide", Caption: wording{Text: "Commit (medians over repetitions; range in parentheses)"}}
	for _, g := range commitGroups(groups) {
		runs := result.Count(float64(len(g.Usable())))
		if len(g.Usable()) < len(g.Cells) {
			runs += " of " + result.Count(float64(result.CountFaults(g.Cells...)))
		}
		disk, kind := commitDiskLabel(g), mark(g.Simulated)
		t.add(
			setupField(g.Setup, disk, kind), diskField(disk, kind),
			col("clients", "clients").number(result.ParamText(g.Params["clients"])),
			col("", "runs").number(runs),
			col("mean ms", "mean\nms").valueAndSpread(figure(g, "latency_mean_ms")),
			col("p50 ms", "p50\nms").value(figure(g, "latency_p50_ms")),
			col("p99 ms", "p99\nms").value(figure(g, "latency_p99_ms")),
			col("", "p99.9\nms").value(figure(g, "latency_p999_ms")),
			col("tps", "throughput\ntps").value(figure(g, "tps")),
			col("runs", "").number(runs),
			col("", "memory\nMB").value(figure(g, "rss_mb")),
			col("", "CPU, s per\n1,000 commits").value(figure(g, "cpu_s_per_1000")),
			column{InHTML: true}.verdict(newBadge(g.Verdict(), false)),
		)
	}
	if !severalLoads(groups) {
		t.TextColumns = nil
	}
	return t
}

// costTable lists the resources that each setup used, summed over its hosts.
func costTable(groups []result.Group) table {
	t := table{Name: "Cost", Class: "wide", Caption: wording{
		Text: "Resource usage (the database on all its hosts, no agents; medians)",
		HTML: "Totals for all database servers of a setup during the commit measurements, as median and range. Agents are excluded.",
	}}
	for _, g := range commitGroups(groups) {
		_, cpu := g.Spread("cpu_s_per_1000")
		_, memory := g.Spread("rss_mb")
		space, onDisk := g.Spread("disk_bytes")
		if !cpu && !memory && !onDisk {
			continue
		}
		disk, kind := commitDiskLabel(g), mark(g.Simulated)
		t.add(
			setupField(g.Setup, disk, kind), diskField(disk, kind),
			col("clients", "clients").number(result.Count(clientsOf(g))),
			col("CPU s/1,000", "CPU, s per\n1,000 commits").value(figure(g, "cpu_s_per_1000")),
			col("memory MB", "memory\nMB").value(figure(g, "rss_mb")),
			col("on disk MB", "on disk\nMB").value(valueOf(space, onDisk, func(v float64) string { return result.Figure(v / 1e6) })),
		)
	}
	return t
}

// openLoopTable lists the commit groups that ran at a fixed rate.
func openLoopTable(groups []result.Group) table {
	t := table{Name: "Open loop", Class: "wide", Caption: wording{
		Text: "Open-loop load (response time includes queueing; service time does not)",
		HTML: "Response time starts when a transaction is scheduled, so it includes queueing. Service time starts when it is sent.",
	}}
	for _, g := range commitGroups(groups) {
		if _, ok := g.Spread("service_mean_ms"); !ok {
			continue
		}
		disk, kind := result.DiskLabel(g.Params), mark(g.Simulated)
		t.add(
			setupField(g.Setup, disk, kind), diskField(disk, kind),
			col("clients", "clients").number(result.Count(clientsOf(g))),
			col("rate/s", "target\ntps").number(result.ParamText(g.Params["rate"])),
			col("response ms", "response,\nmean ms").valueAndSpread(figure(g, "latency_mean_ms")),
			col("p99", "response,\np99 ms").value(figure(g, "latency_p99_ms")),
			col("service ms", "service,\nmean ms").valueAndSpread(figure(g, "service_mean_ms")),
			col("p99", "service,\np99 ms").value(figure(g, "service_p99_ms")),
		)
	}
	return t
}

// commitCellTable lists every repetition of a commit measurement, with its anchor.
func commitCellTable(groups []result.Group, ids cellIDs) table {
	t := table{Name: "Every commit measurement", Class: "wide rows"}
	for _, g := range commitGroups(groups) {
		for _, c := range g.Cells {
			var parts []string
			breakdown, _ := result.CommitBreakdown(&result.Group{Cells: []*result.Cell{c}})
			for _, p := range breakdown.Parts {
				parts = append(parts, partText(p.Ms))
			}
			title := col("", "Cell").label(fmt.Sprintf("%s, %s, #%d", commitLabel(g), clientsText(clientsOf(g)), c.Repetition))
			title.Link = ids[c]
			r := t.add(
				title.marked(mark(c.Simulated)),
				col("", "mean\nms").number(metricOf(c, "latency_mean_ms")),
				col("", "p50\nms").number(metricOf(c, "latency_p50_ms")),
				col("", "p99\nms").number(metricOf(c, "latency_p99_ms")),
				col("", "tps").number(metricOf(c, "tps")),
				col("", "parts\nms").number(strings.Join(parts, " + ")),
				column{InHTML: true}.verdict(cellBadge(c, false)),
				column{InHTML: true}.words(c.Why).class("why"),
			)
			r.ID = ids[c]
		}
	}
	return t
}

func metricOf(c *result.Cell, name string) string {
	if v, ok := c.Metrics[name]; ok {
		return result.Figure(v)
	}
	return "–"
}
