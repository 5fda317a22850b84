package report

import (
	"fmt"
	"slices"
	"strings"

	"charm.land/lipgloss/v2"
)

func (t *text) page(p *page) {
	title := "holdfast · " + p.Study
	t.line(t.bold(plain(title)))
	facts := []string{p.Started}
	if p.Took != "" {
		facts = append(facts, "took "+p.Took)
	}
	t.wrapped("", "", strings.Join(append(facts, p.Cells, "seed "+p.Seed), " · "))
	if p.Command != "" {
		t.wrapped("$ ", "  ", p.Command)
	}
	t.banners(p)
	if p.Reproduction != nil {
		t.reproduction(p)
	} else {
		t.archive(p)
		t.headline(p)
	}
	t.verdicts(p)
	if p.Reproduction != nil {
		t.list("Method", p.Headline.Notes)
		t.archive(p)
		t.grids(p.Modes)
	}
	t.overview(p.Overview, severalLoads(p.Commits))
	t.commits(p)
	t.parts(p.Parts)
	t.storage(p.Storage)
	t.disks(p.DiskCharts)
	t.costs(p)
	t.faults(p)
	t.comparisons(p)
	t.ladders(p)
	t.roundTrips(p)
	t.grids(p.textOthers)
	t.attention(p)
	t.published(p)
	t.environment(p)
	t.list("What is simulated", p.SimulatedHow)
	t.list("Limitations", p.NotProven)
	t.tally(p)
}

// banners says what kind of run this is, before any figure.
func (t *text) banners(p *page) {
	switch p.Kind {
	case "simulated":
		t.wrapped("", "", "All figures are simulated: "+p.SimulatedOn+".")
	case "mixed":
		t.wrapped("", "", "Some figures of this run are simulated, others are real. Simulated rows are marked ~.")
	}
	if p.Place != "" {
		t.wrapped("", "", p.Place)
	}
	for _, warning := range p.Warnings {
		t.wrapped("", "", warning)
	}
}

func (t *text) headline(p *page) {
	h := p.Headline
	if len(h.Rows) == 0 {
		return
	}
	columns := func(r headlineRow) []string {
		row := []string{r.Label}
		if p.Kind == "mixed" {
			row[0] += tilde(r.Mark)
		}
		if h.HasCommit {
			row = append(row, r.Latency, r.Throughput)
		}
		if h.HasFault {
			row = append(row, r.Lost, r.Downtime, r.Recovery)
		}
		return row
	}
	var rows [][]string
	for _, r := range h.Rows {
		rows = append(rows, columns(r))
	}
	t.table("", columns(headlineRow{
		Label: "setup", Latency: "commit latency", Throughput: "throughput", Lost: "writes lost", Downtime: "downtime", Recovery: "recovery",
	}), rows, 1)
	if h.Conclusion != "" {
		t.heading(h.Conclusion)
	}
	t.line("")
	for _, n := range h.Notes {
		t.wrapped("- ", "  ", n)
	}
}

func (t *text) reproduction(p *page) {
	var rows [][]string
	for _, r := range p.Reproduction.Rows {
		if p.Kind == "mixed" {
			r.Label += tilde(r.Mark)
		}
		rows = append(rows, []string{r.Label, r.Latency.Ours, r.Latency.Published, r.Loss.Ours, r.Loss.Published, r.Downtime.Ours, r.Downtime.Published})
	}
	t.table("", []string{"setup", "commit", "theirs", "loss", "theirs", "downtime", "theirs"}, rows, 1)
	if p.Reproduction.Conclusion != "" {
		t.heading(p.Reproduction.Conclusion)
	}
	for _, n := range p.Reproduction.Notes {
		t.wrapped("- ", "  ", n)
	}
}

func (t *text) archive(p *page) {
	for _, table := range p.Archive {
		var rows [][]string
		for _, r := range table.Rows {
			row := []string{r.Label}
			if p.Kind == "mixed" {
				row[0] += tilde(r.Mark)
			}
			for _, v := range r.Values {
				row = append(row, v.Value)
			}
			rows = append(rows, row)
		}
		t.table(table.Title, append([]string{"setup"}, table.Columns...), rows, 1)
		if table.Conclusion != "" {
			t.heading(table.Conclusion)
		}
		t.wrapped("- ", "  ", table.Note)
	}
}

func (t *text) verdicts(p *page) {
	title := "Verdicts"
	if slices.ContainsFunc(p.Verdicts, func(v verdict) bool { return tilde(v.Mark) != "" }) {
		title += " (~ simulated)"
	}
	t.heading(title)
	if p.Empty {
		t.wrapped("", "", "No cell has finished, so there are no results.")
	}
	for _, v := range p.Verdicts {
		// The badge stands alone in its column, so that verdicts line up.
		lines := wrap(v.Title+tilde(v.Mark)+": "+lowerFirst(v.Sentence), t.width-12)
		for i, l := range lines {
			if i == 0 {
				t.line(t.paint(v.badge, pad(v.Symbol+" "+v.Word, 11)) + " " + l)
			} else {
				t.line(strings.Repeat(" ", 12) + l)
			}
		}
	}
	if p.ManualNote != "" {
		t.line("")
		t.wrapped("", "", p.ManualNote)
	}
}

// tally ends the report: on a terminal the last line is the one in sight. Of a
// self-test it is whether the lab can be trusted.
func (t *text) tally(p *page) {
	if p.SelftestEnd != "" {
		t.line("")
		for _, l := range wrap(p.SelftestEnd, t.width) {
			t.line(t.bold(l))
		}
		return
	}
	if len(p.Tally) == 0 {
		return
	}
	t.line("")
	line, used := t.bold("Setups:"), len("Setups:")
	for i, n := range p.Tally {
		word := n.Symbol + " " + n.Word
		count := fmt.Sprintf(" %d ", n.N)
		end := ","
		if i == len(p.Tally)-1 {
			end = ""
		}
		if w := lipgloss.Width(count + word + end); used+w > t.width {
			t.line(line)
			line, used = "", w
		} else {
			used += w
		}
		line += count + t.paint(n.badge, word) + end
	}
	t.line(line)
}

func (t *text) overview(o overview, severalLoads bool) {
	if len(o.Rows) == 0 {
		return
	}
	t.heading("Comparison (~ simulated)")
	if o.HasCommit && !severalLoads {
		rows := [][]string{}
		for _, r := range o.Rows {
			if r.CommitRuns > 0 {
				rows = append(rows, []string{r.Setup, r.Disk + tilde(r.Mark), both(r.Mean), r.P50.Main, r.P99.Main, r.TPS.Main, fmt.Sprint(r.CommitRuns)})
			}
		}
		t.table("Commit, "+o.Clients+" (medians over repetitions; range in parentheses)",
			[]string{"setup", "disk", "mean ms", "p50 ms", "p99 ms", "tps", "runs"}, rows, 2)
	}
	if o.HasFault {
		rows := [][]string{}
		for _, r := range o.Rows {
			if r.Cuts != "–" {
				rows = append(rows, []string{r.Setup, r.Disk + tilde(r.Mark), r.Cuts, r.Acked, r.Lost, r.LostMs, r.Outage.Main, r.Promise, r.Symbol + " " + r.Word})
			}
		}
		times := "down: time from the fault until writes resumed"
		if o.Timed != "" {
			times += ", for " + o.Timed
		}
		t.table(o.Fault+" (totals per setup; "+times+"; promise: what it may lose)",
			[]string{"setup", "disk", "faults", "acked", "lost", "lost ms", "down ms", "promise", "verdict"}, rows, 2, 7, 8)
	}
}

// commits lists all numbers of clients, when there is more than the overview shows.
func (t *text) commits(p *page) {
	rows := [][]string{}
	for _, r := range p.Commits {
		rows = append(rows, []string{r.Setup, r.Disk + tilde(r.Mark), r.Clients, both(r.Mean), r.P50.Main, r.P99.Main, r.TPS.Main, r.Runs})
	}
	if severalLoads(p.Commits) {
		t.table("Commit (medians over repetitions; range in parentheses)", []string{"setup", "disk", "clients", "mean ms", "p50 ms", "p99 ms", "tps", "runs"}, rows, 2)
	}
}

// parts are what commits are made of: means with their 95 % intervals.
func (t *text) parts(charts []partsChart) {
	for _, c := range charts {
		headers := []string{"setup", "disk", "total", "flush", "replication", "other", "1 flush"}
		if c.Locks {
			headers = slices.Insert(headers, 5, "row locks")
		}
		rows := [][]string{}
		for _, r := range c.Rows {
			row := []string{r.Setup, r.Disk + tilde(r.Mark), both(r.Whole), both(r.Flush), both(r.Replication), r.Rest.Main, r.DiskFlush.Main}
			if c.Locks {
				row = slices.Insert(row, 5, both(r.Locks))
			}
			rows = append(rows, row)
		}
		t.table("Commit latency breakdown, "+c.Title+" (ms; means with 95 % intervals, from sampled wait events; 1 flush: as timed by the disk)", headers, rows, 2)
		for _, n := range c.Notes {
			t.wrapped("", "", n)
		}
	}
}

// storage is the section for a terminal.
func (t *text) storage(s *storageSection) {
	if s == nil {
		return
	}
	t.diskComparisons(s.Comparisons)
	for _, c := range s.Charts {
		rows := [][]string{}
		headers := []string{"disk", "tps", "total", "reads", "flush", "writes", "locks", "cpu", "rest", "explained", "reading"}
		if c.Readers {
			headers = append(headers, "p95")
		}
		for _, r := range c.Rows {
			row := []string{r.Disk + tilde(r.Mark), r.TPS.Main, r.Whole.Main}
			for _, p := range r.Parts {
				row = append(row, p.Main)
			}
			row = append(row, r.Explained.Main+" %", r.Reading.Main+" %")
			if c.Readers {
				row = append(row, r.ReadP95.Main)
			}
			rows = append(rows, row)
		}
		t.table("Storage-bound, "+c.Title+": latency breakdown (ms; rest: total minus the sampled parts, negative if they overshoot; explained: the share that diagnose accounts for; reading: sessions waiting for a page read; p95: reader latency)", headers, rows, 1)
	}
	rows := [][]string{}
	for _, r := range s.Upkeep {
		rows = append(rows, []string{r.What, r.Disk + tilde(r.Mark), r.Size, both(r.Took), fmt.Sprint(r.N)})
	}
	t.table("VACUUM and logical backlog (medians and ranges)", []string{"task", "disk", "size", "seconds", "runs"}, rows, 3)
	rows = rows[:0]
	for _, r := range s.WhatIf {
		rows = append(rows, []string{r.From + " → " + r.To + tilde(r.Mark), r.Load, r.Predicted, r.Measured, r.Off})
	}
	t.table("What-if: predicted by a diagnosis on the first disk, and measured on the second (ms)", []string{"disks", "load", "predicted", "measured", "error"}, rows, 2)
	for _, n := range s.Notes {
		t.wrapped("  ", "    ", n)
	}
}

func (t *text) diskComparisons(comparisons []diskComparison) {
	for _, c := range comparisons {
		headers := []string{"", c.Disks[0], c.Disks[1]}
		if c.Published {
			headers = append(headers, "published NVMe", "published gp3")
		}
		var rows [][]string
		for _, r := range c.Rows {
			if r.Part {
				r.What = "- " + r.What
			}
			rows = append(rows, []string{r.What, r.Ours[0], r.Ours[1], r.Published[0], r.Published[1]}[:len(headers)])
		}
		t.table(c.Title, headers, rows, 1)
		t.heading(c.Conclusion)
	}
	if slices.ContainsFunc(comparisons, func(c diskComparison) bool { return c.Published }) {
		t.wrapped("- ", "  ", diskSource())
	}
}

func (t *text) disks(charts []diskChart) {
	rows := [][]string{}
	for _, c := range charts {
		for _, l := range c.Lines {
			limit := "none"
			if c.Cap != "" {
				limit = c.Cap + " (" + l.Share + ")"
			}
			rows = append(rows, []string{c.Disk + tilde(c.Mark), l.Label, l.Mean, l.Most, limit, l.Flushes})
		}
	}
	t.table("IOPS of the primary's disk, from its counters",
		[]string{"disk", "setup", "mean", "peak", "cap", "flush requests"}, rows, 2)
}

func (t *text) costs(p *page) {
	rows := [][]string{}
	for _, r := range p.Costs {
		rows = append(rows, []string{r.Setup, r.Disk + tilde(r.Mark), r.Clients, r.CPU.Main, r.Memory.Main, r.Space.Main})
	}
	t.table("Resource usage (the database on all its hosts, no agents; medians)",
		[]string{"setup", "disk", "clients", "CPU s/1,000", "memory MB", "on disk MB"}, rows, 2)
	rows = [][]string{}
	for _, r := range p.OpenLoops {
		rows = append(rows, []string{r.Setup, r.Disk + tilde(r.Mark), r.Clients, r.Rate, both(r.Response), r.Response99.Main, both(r.Service), r.Service99.Main})
	}
	t.table("Open-loop load (response time includes queueing; service time does not)",
		[]string{"setup", "disk", "clients", "rate/s", "response ms", "p99", "service ms", "p99"}, rows, 2)
}

func (t *text) faults(p *page) {
	if len(p.Faults) == 0 {
		return
	}
	rows := [][]string{}
	for _, r := range p.Faults {
		name := r.Fault
		if r.Conditions != "" {
			name += ", " + r.Conditions
		}
		rows = append(rows, []string{r.Setup, r.Disk + tilde(r.Mark), name, r.Cuts, r.Lost, r.Unknown, r.Refused, r.Unexpected, r.Gap.Main})
	}
	t.table("Writes in each kind of fault (unknown: the client got no answer; gap: the longest time without a write)",
		[]string{"setup", "disk", "fault", "faults", "lost", "unknown", "refused", "extra rows", "gap ms"}, rows, 3, 7, 8)
	t.grids(p.Timelines)
	t.courses(p)
	t.recoveries(p)
}

// courses says of each fault group how its quickest and its slowest fault went.
func (t *text) courses(p *page) {
	for _, g := range p.Groups {
		if g.Courses == nil {
			continue
		}
		t.line("")
		t.wrapped("", "  ", g.Title+tilde(g.Mark)+":")
		first, last := g.Courses.Rows[0], g.Courses.Rows[len(g.Courses.Rows)-1]
		if first.Label == last.Label {
			t.wrapped("  ", "    ", strings.TrimSpace(first.Line))
			continue
		}
		t.wrapped("  ", "    ", "quickest: "+first.Line)
		t.wrapped("  ", "    ", "slowest: "+last.Line)
	}
}

// recoveries says how setups came back and on what evidence, each way once.
func (t *text) recoveries(p *page) {
	setups := map[string][]string{}
	var ways []string
	for _, g := range p.Groups {
		way := strings.Join(g.Recovery, "; ")
		if g.Evidence != "" {
			way += " (evidence: " + g.Evidence + ")"
		}
		if way = strings.TrimSpace(way); way == "" {
			continue
		}
		if setups[way] == nil {
			ways = append(ways, way)
		}
		if !slices.Contains(setups[way], g.Base) {
			setups[way] = append(setups[way], g.Base)
		}
	}
	for _, way := range ways {
		t.wrapped("", "  ", strings.Join(setups[way], ", ")+": recovery: "+way)
	}
}

func (t *text) comparisons(p *page) {
	if len(p.Comparisons) == 0 {
		return
	}
	t.heading("Ratios (A / B, 95 % interval over repetitions)")
	t.wrapped("", "", pairedNote)
	rows := [][]string{}
	for _, c := range p.MainComparisons.Rows {
		row := []string{c.A + "\n÷ " + c.B, c.Metric, c.Ratio, c.Interval, c.Reading}
		if p.MainComparisons.Published {
			row = append(row, publishedText(c))
		}
		rows = append(rows, row)
	}
	headers := []string{"A ÷ B", "metric", "ratio", "interval", "result"}
	if p.MainComparisons.Published {
		headers = append(headers, "published*")
	}
	t.table("", headers, rows, 2, 4, 5)
	if p.MoreComparisons != nil {
		t.wrapped("", "", fmt.Sprintf("%d further ratios are in report.html and run.json.", len(p.MoreComparisons.Rows)))
	}
	if p.MainComparisons.Published {
		t.wrapped("* ", "  ", "measured elsewhere by others; see below")
	}
	for _, n := range p.Noise {
		t.wrapped("", "", "Noise between identical repetitions: "+n+".")
	}
}

func (t *text) ladders(p *page) {
	for _, l := range p.Ladders {
		title := "Flush latency, " + l.Title + tilde(l.Mark)
		if l.Where != "" {
			title += " " + l.Where
		}
		t.heading(title + ": p50 (p99) in ms")
		rows := [][]string{}
		for _, r := range l.Rows {
			row := []string{r.Pattern, r.IO}
			for _, c := range r.Cells {
				switch {
				case c.P50 != "":
					row = append(row, c.P50+" ("+c.P99+")")
				case c.Bad.Word != "":
					row = append(row, c.Bad.Symbol+" "+c.Bad.Word)
				default:
					row = append(row, "–")
				}
			}
			rows = append(rows, row)
		}
		t.table("", slices.Concat([]string{"pattern", "I/O"}, l.Calls), rows, 2)
	}
}

func (t *text) roundTrips(p *page) {
	rows := [][]string{}
	for _, r := range p.RoundTrips {
		rows = append(rows, []string{r.Title + tilde(r.Mark), r.TCP.Main, r.Select1.Main})
	}
	if len(rows) > 0 {
		t.table("Round trip, p50", []string{"setup", "TCP ms", "SELECT 1 ms"}, rows, 1)
	}
}

func (t *text) grids(grids []grid) {
	for _, g := range grids {
		var rows [][]string
		for _, r := range g.Rows {
			row := []string{r.Label + tilde(r.Mark)}
			for _, v := range r.Values {
				if v.Spread != "" {
					v.Main += "\n(" + v.Spread + ")"
				}
				row = append(row, v.Main)
			}
			rows = append(rows, row)
		}
		caption := g.Title
		if g.Note != "" {
			caption += " (" + g.Note + ")"
		}
		t.table(caption, append([]string{"setup"}, g.Columns...), rows, 1)
	}
}

func (t *text) attention(p *page) {
	if len(p.Attention) == 0 {
		return
	}
	t.heading("Cells that need attention")
	for _, a := range p.Attention {
		words := a.Title + ": " + a.Why
		if more := a.MoreText(); more != "" {
			words += " (" + more + ")"
		}
		for i, l := range wrap(words, t.width-12) {
			if i == 0 {
				t.line(t.paint(a.badge, pad(a.Symbol+" "+a.Word, 11)) + " " + l)
			} else {
				t.line(strings.Repeat(" ", 12) + l)
			}
		}
	}
}

func (t *text) published(p *page) {
	if len(p.Sources) == 0 {
		return
	}
	t.heading("Published results (other machines, real disks)")
	var rows [][]string
	for _, r := range p.Published {
		rows = append(rows, []string{r.What, r.Value + " [" + r.Ref + "]", r.Ours, r.Setup + tilde(r.Mark)})
	}
	t.table("", []string{"what", "published", "this run", "setup (~ simulated)"}, rows, 4)
	for _, s := range p.Sources {
		t.wrapped("["+s.Ref+"] ", "    ", s.Title+": "+s.Machine+".")
	}
}

func (t *text) environment(p *page) {
	if len(p.Environment)+len(p.Versions) > 0 {
		t.heading("Environment")
		for _, e := range p.Environment {
			t.wrapped("  ", "    ", e.Key+": "+e.Value)
		}
		for _, v := range p.Versions {
			t.wrapped("  ", "    ", v.Key+": "+v.Value)
		}
	}
	if len(p.Skipped) > 0 {
		t.heading("Skipped")
		for _, s := range p.Skipped {
			t.wrapped("  ", "    ", s.Cell+": "+s.Why)
		}
	}
}

func (t *text) cell(p *cellPage) {
	t.line(t.bold(plain("holdfast · " + p.Study)))
	t.wrapped("", "", p.Title+" ("+p.Mark+")")
	t.wrapped("", "", p.ID)
	t.line(t.paint(p.badge, p.Symbol+" "+p.Word))
	if p.Why != "" {
		t.wrapped("  ", "  ", p.Why)
	}
	if p.Promise != "" {
		t.wrapped("  ", "  ", "allowed loss: "+p.Promise)
	}
	if p.Courses != nil {
		t.heading("Timeline")
		for _, b := range p.Courses.Rows {
			t.wrapped("  ", "    ", b.Label+": "+b.Line)
		}
	}
	if p.Fault != nil {
		t.pairs("Events", eventPairs(p.Fault.Events))
		if len(p.Fault.Fates) > 0 {
			t.heading("Writes")
			t.wrapped("  ", "    ", strings.Join(p.Fault.Fates, " · "))
		}
	}
	t.parts(p.Parts)
	t.pairs("Figures", p.Metrics)
	t.pairs("Parameters", p.Params)
	t.pairs("Versions", p.Versions)
	t.list("What is simulated", p.SimulatedHow)
	t.list("Limitations", p.NotProven)
}

func (t *text) list(title string, items []string) {
	if len(items) == 0 {
		return
	}
	t.heading(title)
	for _, i := range items {
		t.wrapped("- ", "  ", i)
	}
}

func (t *text) pairs(title string, pairs []pair) {
	if len(pairs) == 0 {
		return
	}
	t.heading(title)
	for _, p := range pairs {
		t.wrapped("  ", "    ", p.Key+": "+p.Value)
	}
}
