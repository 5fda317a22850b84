package report

import (
	"cmp"
	"fmt"
	"html/template"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// faultGroup is the section of one fault group: its sentence, charts and cells.
type faultGroup struct {
	badge
	Scripted                  bool
	ID, Title, Mark, Sentence string
	Base                      string // setup and disk
	Top                       string // of the charts' height
	From, To                  string // of the charts' time
	Chart                     template.HTML
	Phases                    table
	Timelines                 *faultTimelines // nil if none was measured
	Recovery, Evidence        string
	CellCount                 string
	Cells                     []faultCell
	Open                      bool
	Fault                     string
}

// faultCell is one repetition.
type faultCell struct {
	badge
	Recovery, History string
	ID, Title, Why    string
	Chart, Strip      template.HTML
	Bars              []phaseBar
	Fates, Line       string
	Events, More      []pair
}

// maxRecoveries limits the distinct recovery sentences of a group.
const maxRecoveries = 3

// briefFrom is the number of fault cells above which held ones omit details, to keep the page small.
const briefFrom = 150

// openUpTo is the largest number of cells that a group shows unfolded.
const openUpTo = 8

func faultGroups(run *result.Run, groups []result.Group, ids cellIDs) []faultGroup {
	sentences := map[string]string{}
	for _, s := range summaryOf(run) {
		if s.Experiment != "" {
			key := result.Key(&result.Cell{Setup: s.Setup, Experiment: s.Experiment, Params: s.Params})
			sentences[key] = strings.TrimPrefix(s.Sentence, result.On(s.Setup, s.Params)+": ")
		}
	}
	cells := 0
	for i := range groups {
		if groups[i].IsFault() {
			cells += len(groups[i].Cells)
		}
	}
	brief := cells > briefFrom
	var out []faultGroup
	for i := range groups {
		if g := &groups[i]; g.IsFault() {
			key := result.Key(&result.Cell{Setup: g.Setup, Experiment: g.Experiment, Params: g.Params})
			out = append(out, newFaultGroup(g, ids, glued(upperFirst(sentences[key])), brief))
		}
	}
	return out
}

func newFaultGroup(g *result.Group, ids cellIDs, sentence string, brief bool) faultGroup {
	one, _ := result.FaultNoun(g.Fault(), g.Experiment)
	base, events := result.On(g.Setup, g.Params), phases(g)
	f := faultGroup{
		badge: groupBadge(g), ID: groupID(g), Title: base + ": " + one, Mark: mark(g.Simulated), Base: base, Fault: one,
		Sentence: sentence, Scripted: g.WaitsForOperator(), Phases: phaseTable(events),
		CellCount: result.NumCells(len(g.Cells)), Open: len(g.Cells) <= openUpTo && !brief,
	}
	if c := g.Conditions(); c != "" {
		f.Title += ", " + c
	}
	s, ok := spanOf(g.Cells)
	if ok {
		f.Chart = secondsChart(g, s, events)
		f.Top, f.From, f.To = tickText(s.top), signed(s.from)+" s", signed(s.to)+" s"
	}
	var timelineScale scale
	f.Timelines, timelineScale = newFaultTimelines(g)
	recoveries, evidence := map[string]bool{}, map[string]bool{}
	for _, c := range g.Cells {
		if c.Recovery != "" {
			recoveries[c.Recovery] = true
		}
		if c.Evidence != "" && c.Silent {
			evidence[c.Evidence+", silent"] = true
		} else if c.Evidence != "" {
			evidence[c.Evidence+", not silent"] = true
		}
		f.Cells = append(f.Cells, newFaultCell(c, ids[c], s, ok, timelineScale, brief))
	}
	ways := sorted(recoveries)
	if n := len(ways); n > maxRecoveries {
		ways = append(ways[:maxRecoveries], fmt.Sprintf("and %d more, listed per cell", n-maxRecoveries))
	}
	f.Recovery, f.Evidence = strings.Join(ways, "; "), strings.Join(sorted(evidence), "; ")
	return f
}

func phaseTable(phases []phase) table {
	t := table{Name: "Events", Class: "phases"}
	for _, p := range phases {
		t.add(
			col("", "#").number(fmt.Sprint(p.Number)), col("", "Event").words(p.What),
			col("", "at, median").number(p.At), col("", "range").number(p.Range), col("", "count").number(fmt.Sprint(p.Cells)),
		)
	}
	return t
}

func newFaultCell(c *result.Cell, id string, s span, charted bool, timelineScale scale, brief bool) faultCell {
	f := faultCell{badge: cellBadge(c, true), ID: id, Title: fmt.Sprintf("repetition %d", c.Repetition), Why: reasonOf(c, true)}
	f.Recovery, f.History = c.Recovery, c.History
	abridged := brief && c.Verdict == result.Held
	if charted {
		ticks := 20
		if abridged {
			ticks = 6
		}
		f.Chart = miniChart(c, s, ticks)
	}
	strip, counts := idStrip(c.IDs)
	f.Strip, f.Fates = strip, strings.Join(counts, " · ")
	f.Bars = phaseBars(c)
	for i := range f.Bars {
		f.Bars[i].draw(timelineScale, 8)
	}
	var parts []string
	for _, m := range []struct{ name, text string }{
		{"acked", "%s acknowledged"}, {"lost", "%s lost"}, {"lost_ms", "over %s ms"},
	} {
		relevant := m.name != "lost_ms" || c.Metrics["lost"] > 0
		if v, ok := c.Metrics[m.name]; ok && relevant {
			parts = append(parts, fmt.Sprintf(m.text, result.Count(v)))
		}
	}
	if judged := c.Verdict == result.Held || c.Verdict == result.Broken; judged && c.OutageText() != "" {
		parts = append(parts, c.OutageText())
	}
	f.Line = glued(strings.Join(parts, " · "))
	for _, e := range c.Events {
		at := seconds(e.AtMs)
		if e.UntilMs > e.AtMs {
			at += " to " + seconds(e.UntilMs)
		}
		f.Events = append(f.Events, pair{at, e.What})
	}
	if abridged && len(f.Bars) > 0 {
		f.Events = nil // its timeline shows them
	}
	for _, name := range sorted(c.Metrics) {
		if inLine := slices.Contains([]string{"acked", "lost", "lost_ms", "outage_ms"}, name); !inLine && !abridged {
			f.More = append(f.More, pair{metricName(name), result.Figure(c.Metrics[name])})
		}
	}
	if c.Recovery != "" && !abridged {
		f.More = append(f.More, pair{"recovery", c.Recovery})
	}
	if c.History != "" {
		f.More = append(f.More, pair{"history", c.History})
	}
	return f
}

// faultRow is one fault group in figures.
type faultRow struct {
	badge
	Setup, Disk, Mark, Fault, Conditions string
	FaultCount                           string // "3", or "2 of 3" if some gave no result
	Acked, Lost, LostMs                  string
	LostClass                            string // "", "some" when allowed, "some bad" when not
	Outage, Gap                          cellValue
	Unknown, Refused                     string
	Unexpected                           string // rows that should not be there
	Promise                              string
}

func newFaultRow(g *result.Group) faultRow {
	usable := g.Usable()
	one, _ := result.FaultNoun(g.Fault(), g.Experiment)
	row := faultRow{
		badge: groupBadge(g), Setup: g.Setup, Disk: result.DiskLabel(g.Params), Mark: mark(g.Simulated),
		Fault: one, Conditions: g.Conditions(), FaultCount: result.Count(float64(result.CountFaults(usable...))), Promise: cmp.Or(g.Promise().Words(), "–"),
	}
	if len(usable) < len(g.Cells) {
		row.FaultCount += " of " + result.Count(float64(result.CountFaults(g.Cells...)))
	}
	total := func(metric string) string {
		if s, ok := g.Spread(metric); ok {
			return result.Count(s.Sum)
		}
		return "–"
	}
	row.Acked, row.Lost, row.Unknown, row.Refused = total("acked"), total("lost"), total("unknown"), total("refused")
	row.Unexpected = unexpectedRows(g)
	row.LostMs = "–"
	if s, ok := g.Spread("lost"); ok && s.Sum > 0 {
		row.LostClass = "some"
		if g.Verdict() == result.Broken {
			row.LostClass = "some bad"
		}
	}
	if s, ok := g.Spread("lost_ms"); ok && row.LostClass != "" {
		row.LostMs = result.Count(s.Max)
	}
	row.Outage, row.Gap = timesValue(g.Outages()), timesValue(g.LongestGaps())
	for _, v := range []*cellValue{&row.Outage, &row.Gap} {
		if v.Main != notMeasured && g.WaitsForOperator() && !g.Stopped() {
			v.Main = "operator + " + v.Main // see manualNote
		}
	}
	return row
}

func unexpectedRows(g *result.Group) string {
	var kinds []string
	counted := false
	for _, kind := range []struct{ metric, words string }{{"ghost", "refused but present"}, {"phantom", "never sent"}, {"duplicated", "duplicated"}} {
		s, ok := g.Spread(kind.metric)
		counted = counted || ok
		if s.Sum > 0 {
			kinds = append(kinds, result.Count(s.Sum)+" "+kind.words)
		}
	}
	if !counted {
		return notMeasured
	}
	return cmp.Or(strings.Join(kinds, ", "), "none")
}

func timesValue(t result.Times, ok bool) cellValue {
	return valueOf(t.Spread, ok, func(v float64) string { return t.Text(v, result.Count) })
}

// faultTable lists every fault group.
func faultTable(groups []result.Group) table {
	t := table{Name: "Faults by group", Class: "wide", Caption: wording{
		Text: "Writes in each kind of fault (unknown: the client got no answer; gap: the longest time without a write)",
		HTML: "Counts are totals; times are medians with their range. The longest gap can start before the fault if replication was cut first. " +
			"≥ marks an outage that outlasted the load. A ghost is a refused write that is present; a phantom is a row that was never sent.",
	}}
	for i := range groups {
		if !groups[i].IsFault() {
			continue
		}
		r := newFaultRow(&groups[i])
		fault := col("fault", "Fault").words(r.Fault).small(r.Conditions).class("cond")
		if r.Conditions != "" {
			fault.Text += ", " + r.Conditions
		}
		t.add(
			col("setup", "Setup").label(r.Setup).small(r.Disk+", "+r.Mark), diskField(r.Disk, r.Mark), fault,
			col("faults", "faults").number(r.FaultCount),
			col("", "acked").number(r.Acked),
			col("lost", "lost").loss(r.Lost, r.LostClass),
			col("unknown", "outcome\nunknown").number(r.Unknown),
			col("refused", "refused").number(r.Refused),
			col("extra rows", "unexpected\nrows").words(r.Unexpected),
			col("", "down after\nfault, ms").value(r.Outage),
			col("gap ms", "longest\ngap, ms").value(r.Gap).leftInText(),
			col("", "allowed\nloss").words(r.Promise).class("keep"),
			col("", "Verdict").verdict(r.badge),
		)
	}
	return t
}

// recoverySentences states each way of recovering once, with its evidence level and the setups that used it.
func recoverySentences(groups []faultGroup) (sentences []string) {
	setups := map[string][]string{}
	var ways []string
	for _, g := range groups {
		way := g.Recovery
		if g.Evidence != "" {
			way += " (evidence: " + g.Evidence + ")"
		}
		way = strings.TrimSpace(way)
		if way == "" {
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
		sentences = append(sentences, strings.Join(setups[way], ", ")+": recovery: "+way)
	}
	return sentences
}
