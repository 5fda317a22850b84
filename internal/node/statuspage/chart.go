package statuspage

import (
	"fmt"
	"math"
	"strings"
	"time"
	"unicode"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/history/text"
)

// waits are the layers of the chart of sessions, from the bottom. Their colours are variables of pagestyle.
var waits = []struct {
	name, colour string
	parts        []string
}{
	{"CPU", "--k2", []string{diagnose.CPU}},
	{"page reads", "--k0", []string{diagnose.PageReads}},
	{"WAL and writes", "--area", []string{diagnose.CommitFlush, diagnose.OtherWAL, diagnose.DataWrites}},
	{"standby", "--k3", []string{diagnose.Replication}},
	{"locks", "--lost", []string{diagnose.RowLocks}},
	{"internal locks", "--maybe", []string{diagnose.OtherLocks}},
	{"other", "--gone", []string{diagnose.Client, diagnose.Unexplained}},
}

// plots is what history.js draws. Times are in Unix seconds.
type plots struct {
	From   int64            `json:"from"`
	To     int64            `json:"to"`
	Step   int              `json:"step"`
	Times  []int64          `json:"times"` // the beginnings of the steps that have values
	Gaps   [][2]int64       `json:"gaps"`  // without samples
	Charts map[string]chart `json:"charts"`
}

// A chart stacks its layers. Its key in plots.Charts is the ID of its element.
type chart struct {
	Unit   string  `json:"unit"`  // "", "ms" or "bytes"
	Least  float64 `json:"least"` // the lowest top of its axis
	Layers []layer `json:"layers"`
}

type layer struct {
	Name   string    `json:"name"`
	Colour string    `json:"colour"`
	Values []float64 `json:"values"` // one for each of plots.Times
}

func newPlots(p history.Period, now time.Time) plots {
	all := plots{From: p.From.Unix(), To: p.To.Unix(), Step: p.StepS, Times: []int64{}, Gaps: [][2]int64{}}
	for _, at := range p.Points {
		all.Times = append(all.Times, at.Unix)
	}
	for _, gap := range p.Gaps(now) {
		all.Gaps = append(all.Gaps, [2]int64{gap.From.Unix(), gap.To.Unix()})
	}
	layerOf := func(name, colour string, value func(history.Point) float64) []layer {
		values := make([]float64, len(p.Points))
		for i, at := range p.Points {
			values[i] = math.Round(100*value(at)) / 100
		}
		return []layer{{name, colour, values}}
	}
	sessions := chart{Least: 1}
	for _, wait := range waits {
		sessions.Layers = append(sessions.Layers, layerOf(wait.name, wait.colour, func(at history.Point) float64 { return p.Sessions(at, wait.parts...) })...)
	}
	all.Charts = map[string]chart{
		"plot":    sessions,
		"space":   {"bytes", 1 << 20, layerOf("used", "--area", func(at history.Point) float64 { return at.DiskSize - at.DiskFree })},
		"latency": {"ms", 1, layerOf("latency", "--area", func(at history.Point) float64 { return max(at.ReadMs, at.WriteMs, at.FlushMs) })},
		"lag":     {"bytes", 1 << 20, layerOf("lag", "--area", func(at history.Point) float64 { return at.LagBytes })},
	}
	return all
}

// lane is a row of marks below the chart.
type lane struct {
	Name  string
	Marks []laneMark
}

type laneMark struct {
	history.Span
	Title  string
	Target string // the ID of the element that tells more, or ""
}

func lanes(p history.Period) []lane {
	var incidents, checkpoints []laneMark
	for _, i := range p.Incidents {
		incidents = append(incidents, laneMark{i.Span, text.Cause(i), incidentID(i)})
	}
	for _, at := range p.Points {
		if at.CheckpointS == 0 {
			continue
		}
		span := history.Span{From: time.Unix(at.Unix, 0), To: time.Unix(at.Unix+int64(p.StepS), 0)}
		if last := len(checkpoints) - 1; last >= 0 && checkpoints[last].To.Equal(span.From) {
			checkpoints[last].To = span.To
		} else {
			checkpoints = append(checkpoints, laneMark{Span: span, Title: "checkpoint"})
		}
	}
	events := map[history.EventKind][]laneMark{}
	for _, e := range p.Events {
		kind, mark := e.Kind, laneMark{e.Span, text.Event(e), eventID(e)}
		switch kind {
		case history.Switchover, history.Crash:
			kind = history.Failover
		case history.Backup: // the list of events leaves them out
			mark.Target = ""
		case history.Failover, history.Alarm:
		}
		events[kind] = append(events[kind], mark)
	}
	return []lane{
		{"incidents", incidents}, {"alarms", events[history.Alarm]}, {"failovers", events[history.Failover]},
		{"backups", events[history.Backup]}, {"checkpoints", checkpoints},
	}
}

// incidentID and eventID stay the same in every period that has the beginning, so that links can be shared.
func incidentID(i history.Incident) string { return elementID(i.Cause, i.Member, i.From.Unix()) }
func eventID(e history.Event) string       { return elementID(e.Kind, e.Name, e.Member, e.From.Unix()) }

func elementID(parts ...any) string {
	isSeparator := func(r rune) bool { return r > unicode.MaxASCII || !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	return strings.Join(strings.FieldsFunc(fmt.Sprintln(parts...), isSeparator), "-")
}
