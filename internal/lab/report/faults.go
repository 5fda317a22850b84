package report

import (
	"cmp"
	"fmt"
	"html/template"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// faultGroup is the section of one fault group: a sentence, the group's chart
// and phases, and every cell.
type faultGroup struct {
	badge
	Scripted                  bool
	ID, Title, Mark, Sentence string
	Base                      string // setup and disk
	Top                       string // of the charts' height
	From, To                  string // of the charts' time
	Chart                     template.HTML
	Phases                    []phase
	Courses                   *courses // nil where nothing of them was measured
	Recovery                  []string
	Evidence                  string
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
	Fates             []string
	Line              string
	Events            []eventLine
	More              []pair
}

type eventLine struct{ At, What string }

// maxRecoveries is how many ways of coming back are spelled out for a group.
const maxRecoveries = 3

// briefFrom is the number of fault cells from which those that held say less, so
// that a run of hundreds stays a page that one can send.
const briefFrom = 150

// openUpTo is the number of cells that a group shows without being asked.
const openUpTo = 8

func faultGroups(run *result.Run, groups []result.Group, ids cellIDs) []faultGroup {
	summary := run.Summary
	if len(summary) == 0 {
		summary = result.Summarise(run)
	}
	sentences := map[string]string{}
	for _, s := range summary {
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
	f := faultGroup{badge: groupBadge(g), ID: groupID(g), Title: result.On(g.Setup, g.Params) + ": " + one,
		Mark: mark(g.Simulated), Base: result.On(g.Setup, g.Params), Sentence: sentence, Phases: phases(g), Open: len(g.Cells) <= openUpTo && !brief, Fault: one, Scripted: g.WaitsForOperator()}
	if c := g.Conditions(); c != "" {
		f.Title += ", " + c
	}
	s, ok := spanOf(g.Cells)
	if ok {
		f.Chart = secondsChart(g, s, f.Phases)
		f.Top, f.From, f.To = tickText(s.top), signed(s.from)+" s", signed(s.to)+" s"
	}
	course, courseScale := newCourses(g)
	f.Courses = course
	recoveries, evidence := map[string]bool{}, map[string]bool{}
	for _, c := range g.Cells {
		if c.Recovery != "" {
			recoveries[c.Recovery] = true
		}
		if c.Evidence != "" {
			text := c.Evidence
			if c.Silent {
				text += ", silent"
			} else {
				text += ", not silent"
			}
			evidence[text] = true
		}
		f.Cells = append(f.Cells, newFaultCell(c, ids[c], s, ok, courseScale, brief))
	}
	f.Recovery = sorted(recoveries)
	if n := len(f.Recovery); n > maxRecoveries {
		f.Recovery = append(f.Recovery[:maxRecoveries], fmt.Sprintf("and %d more, listed per cell", n-maxRecoveries))
	}
	f.Evidence = strings.Join(sorted(evidence), "; ")
	return f
}

func newFaultCell(c *result.Cell, id string, s span, charted bool, course scale, brief bool) faultCell {
	f := faultCell{badge: cellBadge(c, true), ID: id, Title: fmt.Sprintf("repetition %d", c.Repetition), Why: reasonOf(c, true), Recovery: c.Recovery, History: c.History}
	if charted {
		ticks := 20
		if brief && c.Verdict == result.Held {
			ticks = 6
		}
		f.Chart = miniChart(c, s, ticks)
	}
	f.Strip, f.Fates = idStrip(c.IDs)
	f.Bars = phaseBars(c)
	for i := range f.Bars {
		f.Bars[i].draw(course, 8)
	}
	var parts []string
	for _, m := range []struct{ name, text string }{
		{"acked", "%s acknowledged"}, {"lost", "%s lost"}, {"lost_ms", "over %s ms"},
	} {
		if v, ok := c.Metrics[m.name]; ok && (m.name != "lost_ms" || c.Metrics["lost"] > 0) {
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
		f.Events = append(f.Events, eventLine{at, e.What})
	}
	if brief && c.Verdict == result.Held && len(f.Bars) > 0 {
		f.Events = nil // its course says what came when
	}
	for _, name := range sorted(c.Metrics) {
		switch name {
		case "acked", "lost", "lost_ms", "outage_ms":
		default:
			if !brief || c.Verdict != result.Held {
				f.More = append(f.More, pair{metricName(name), result.Figure(c.Metrics[name])})
			}
		}
	}
	if c.Recovery != "" && (!brief || c.Verdict != result.Held) {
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
	Cuts                                 string // judged, of how many if not all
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
		Fault: one, Conditions: g.Conditions(), Cuts: result.Count(float64(result.CountFaults(usable...))), Promise: cmp.Or(g.Promise().Words(), "–"),
	}
	if len(usable) < len(g.Cells) {
		row.Cuts += " of " + result.Count(float64(result.CountFaults(g.Cells...)))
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

// faultRows lists every fault group.
func faultRows(groups []result.Group) []faultRow {
	var rows []faultRow
	for i := range groups {
		if groups[i].IsFault() {
			rows = append(rows, newFaultRow(&groups[i]))
		}
	}
	return rows
}
