package report

import (
	"slices"
	"strings"
)

// outline is the content of a text report in reading order. Each block is a table,
// a badge, a []tally or one of the types below. render_text.go prints them.
type outline struct{ blocks []any }

type (
	title     string
	heading   string
	blankLine struct{}
	// paragraph has one prefix for its first line and one for the others.
	paragraph struct{ first, rest, text string }
	// verdictLine is a paragraph beside a badge.
	verdictLine struct {
		badge
		text string
	}
)

// fullOutline orders the content for `lab report`.
func fullOutline(c *content) *outline {
	o := &outline{}
	facts := []string{c.Started}
	if c.Took != "" {
		facts = append(facts, "took "+c.Took)
	}
	o.add(title("holdfast · "+c.Study), paragraph{text: strings.Join(append(facts, c.Cells, "seed "+c.Seed), " · ")})
	o.optional("$ ", "  ", c.Command)
	o.banners(c)
	if c.Reproduction != nil {
		o.reproduction(c.Reproduction)
		o.verdicts(c)
		o.list("Method", c.Headline.Notes)
		o.archive(c.Archive)
		o.tables(c.Modes)
	} else {
		o.archive(c.Archive)
		o.headline(c.Headline)
		o.verdicts(c)
	}
	if len(c.Overview.Rows) > 0 {
		o.add(heading("Comparison (~ simulated)"), c.Overview.CommitTable, c.Overview.FaultTable)
	}
	o.add(c.Commits)
	o.parts(c.Parts)
	o.storage(c.Storage)
	o.disks(c.DiskCharts)
	o.add(c.Costs, c.OpenLoops)
	o.faults(c)
	o.ratios(c.Ratios)
	for _, l := range c.Ladders {
		disk := strings.TrimSuffix(l.Title+tilde(l.Mark)+" "+l.Where, " ")
		o.add(heading("Flush latency, "+disk+": p50 (p99) in ms"), l.Table)
	}
	o.add(c.RoundTrips)
	o.tables(c.TextOthers)
	o.attention(c.Attention)
	o.published(c)
	o.pairs("Environment", slices.Concat(c.Environment, c.Versions))
	o.pairs("Skipped", c.Skipped)
	o.list("What is simulated", c.SimulatedHow)
	o.list("Limitations", c.NotProven)

	// The last line stays in sight on a terminal, so it holds the result.
	if c.SelftestEnd != "" {
		o.add(heading(c.SelftestEnd))
	} else if len(c.Tally) > 0 {
		o.add(blankLine{}, c.Tally)
	}
	return o
}

// cellOutline orders the content for `lab report --cell`.
func cellOutline(c *cellContent) *outline {
	o := &outline{}
	o.add(title("holdfast · "+c.Study), paragraph{text: c.Title + " (" + c.Mark + ")"}, paragraph{text: c.ID}, c.badge)
	o.optional("  ", "  ", c.Why)
	if c.Promise != "" {
		o.add(paragraph{"  ", "  ", "allowed loss: " + c.Promise})
	}
	if c.Timelines != nil {
		o.add(heading("Timeline"))
		for _, b := range c.Timelines.Rows {
			o.indented(b.Label + ": " + b.Line)
		}
	}
	if c.Fault != nil {
		o.pairs("Events", c.Fault.Events)
		if c.Fault.Fates != "" {
			o.add(heading("Writes"))
			o.indented(c.Fault.Fates)
		}
	}
	o.parts(c.Parts)
	o.pairs("Figures", c.Metrics)
	o.pairs("Parameters", c.Params)
	o.pairs("Versions", c.Versions)
	o.list("What is simulated", c.SimulatedHow)
	o.list("Limitations", c.NotProven)
	return o
}

func (o *outline) banners(c *content) {
	if b := c.Simulation; b != nil {
		o.add(paragraph{text: b.Lead + " " + b.Rest.Text})
	}
	o.optional("", "", c.Place)
	o.paragraphs("", "", c.Warnings)
}

func (o *outline) headline(h *headline) {
	if len(h.Rows) > 0 {
		o.answer(h.Table, h.Conclusion)
		o.add(blankLine{})
		o.bullets(h.Notes...)
	}
}

func (o *outline) reproduction(r *reproduction) {
	o.answer(r.Table, r.Conclusion)
	o.bullets(r.Notes...)
}

func (o *outline) archive(tables []archiveTable) {
	for _, t := range tables {
		o.answer(t.table, t.Conclusion)
		o.bullets(t.Note)
	}
}

func (o *outline) verdicts(c *content) {
	title := "Verdicts"
	if slices.ContainsFunc(c.Verdicts, func(v verdict) bool { return tilde(v.Mark) != "" }) {
		title += " (~ simulated)"
	}
	o.add(heading(title))
	o.optional("", "", c.NoResults)
	for _, v := range c.Verdicts {
		o.add(verdictLine{v.badge, v.Title + tilde(v.Mark) + ": " + lowerFirst(v.Sentence)})
	}
	if c.ManualNote != "" {
		o.add(blankLine{}, paragraph{text: c.ManualNote})
	}
}

func (o *outline) parts(charts []partsChart) {
	for _, c := range charts {
		o.add(c.Table)
		o.paragraphs("", "", c.Notes)
	}
}

func (o *outline) storage(s *storageSection) {
	if s == nil {
		return
	}
	o.diskComparisons(s)
	for _, c := range s.Charts {
		o.add(c.Table)
	}
	o.add(s.Upkeep, s.WhatIf)
	o.indented(s.Notes...)
}

func (o *outline) diskComparisons(s *storageSection) {
	for _, c := range s.Comparisons {
		o.answer(c.table, c.Conclusion)
	}
	o.optional("- ", "  ", s.Source)
}

// disks joins the tables of all disks into one.
func (o *outline) disks(charts []diskChart) {
	var all table
	for _, c := range charts {
		all = table{Caption: c.Table.Caption, TextColumns: c.Table.TextColumns, Rows: append(all.Rows, c.Table.Rows...)}
	}
	o.add(all)
}

func (o *outline) faults(c *content) {
	o.add(c.Faults)
	o.tables(c.Timelines)
	for _, g := range c.Groups {
		if g.Timelines != nil {
			o.add(blankLine{}, paragraph{rest: "  ", text: g.Title + tilde(g.Mark) + ":"})
			o.indented(g.Timelines.Extremes...)
		}
	}
	o.paragraphs("", "  ", c.Recoveries)
}

func (o *outline) ratios(r *ratioSection) {
	if r == nil {
		return
	}
	o.add(heading("Ratios (A / B, 95 % interval over repetitions)"), paragraph{text: r.Intro.Text}, r.Main)
	o.optional("", "", r.MoreNote.Text)
	o.optional("* ", "  ", r.PublishedNote)
	for _, n := range r.Noise {
		o.add(paragraph{text: "Noise between identical repetitions: " + n + "."})
	}
}

func (o *outline) attention(entries []attention) {
	if len(entries) > 0 {
		o.add(heading("Cells that need attention"))
	}
	for _, a := range entries {
		text := a.Title + ": " + a.Why
		if a.More != "" {
			text += " (" + a.More + ")"
		}
		o.add(verdictLine{a.badge, text})
	}
}

func (o *outline) published(c *content) {
	if len(c.Sources) > 0 {
		o.add(heading("Published results (other machines, real disks)"), c.Published)
	}
	for _, s := range c.Sources {
		o.add(paragraph{"[" + s.Key + "] ", "    ", s.Value})
	}
}

func (o *outline) add(blocks ...any) { o.blocks = append(o.blocks, blocks...) }

// optional adds a paragraph unless its text is empty.
func (o *outline) optional(first, rest, text string) {
	if text != "" {
		o.add(paragraph{first, rest, text})
	}
}

func (o *outline) paragraphs(first, rest string, texts []string) {
	for _, text := range texts {
		o.add(paragraph{first, rest, text})
	}
}

func (o *outline) bullets(texts ...string)  { o.paragraphs("- ", "  ", texts) }
func (o *outline) indented(texts ...string) { o.paragraphs("  ", "    ", texts) }

func (o *outline) tables(tables []table) {
	for _, t := range tables {
		o.add(t)
	}
}

// answer adds a table and its conclusion, if there is one.
func (o *outline) answer(t table, conclusion string) {
	o.add(t)
	if conclusion != "" {
		o.add(heading(conclusion))
	}
}

func (o *outline) list(title string, items []string) {
	if len(items) > 0 {
		o.add(heading(title))
		o.bullets(items...)
	}
}

func (o *outline) pairs(title string, pairs []pair) {
	if len(pairs) > 0 {
		o.add(heading(title))
	}
	for _, p := range pairs {
		o.indented(p.Key + ": " + p.Value)
	}
}
