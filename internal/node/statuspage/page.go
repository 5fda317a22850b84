// Package statuspage shows a cluster's status as one self-contained web page.
package statuspage

import (
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/measure/diagnose/show"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/history/text"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/faults"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/text/pagestyle"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

var (
	//go:embed page.html
	pageText string
	//go:embed history.html
	historyText string
	//go:embed page.css
	style string
	//go:embed page.js
	pageScript string
	//go:embed history.js
	historyScript string

	// The directory uplot has unchanged files of the npm package uplot. The script's first line names its version.
	//go:embed uplot/uPlot.iife.min.js
	chartScript string
	//go:embed uplot/uPlot.min.css
	chartStyle string
	//go:embed uplot/LICENSE
	chartLicence string
)

// script returns the page's only script. Every copy of the page carries uPlot's licence.
func script() string {
	return "\"use strict\";\n/* uPlot:\n" + chartLicence + "*/\n" + chartScript + "\n" + pageScript + historyScript
}

var page = template.Must(template.New("").Funcs(template.FuncMap{
	"bytes": units.Bytes[int64], "when": when, "code": withCode, "sentence": sentence,
	"seconds": func(ms *float64) string { return fmt.Sprintf("%.2f s", *ms/1000) },
	"link":    spanLink, "who": show.Who, "meanwhile": text.Meanwhile, "event": text.Event, "cost": text.Cost, "details": text.Details,
	"cause": text.Cause, "incidentID": incidentID, "eventID": eventID, "id": elementID,
	"planKind": text.PlanKind, "justBefore": func(c []history.Change) string { return text.JustBefore(c, time.UTC) },
	"where": func(i history.Incident) string { return text.Where(i, time.UTC) },
	"span":  func(s history.Span) string { return text.Span(s, time.UTC) },
}).Parse(historyText + pageText))

// view is what the template shows.
type view struct {
	api.Status
	Now     time.Time
	Live    bool
	Error   string // why there is no status
	CSS     template.CSS
	Script  template.JS
	Answers []answer
	Faults  []notify.Incident
	Plans   []string
	Leader  []box
	Others  []box
	Clients []box
	Disks   []disk
	Chart   *timeline
	History *historyView
	Indexes *indexesView
}

// answer is one of the three questions at the top.
type answer struct {
	Question, Word, Detail string
	Class                  string // of pagestyle: held, broken or unknown
}

// box is a member or a proxy in the picture.
type box struct {
	Name, Role, State, Class string
	Facts                    []string
}

type disk struct {
	Name, Growth string
	Used         int // percent
	Free         int64
}

// Write writes a page that does not update itself.
func Write(ctx context.Context, w io.Writer, s api.Status, src Source, now time.Time) error {
	v := newView(s, now)
	v.History, v.Indexes = newHistoryView(ctx, src.History, nil, now), newIndexesView(ctx, src.Indexes)
	return page.Execute(w, v)
}

func newView(s api.Status, now time.Time) view {
	v := view{Status: s, Now: now, CSS: pagestyle.CSS() + template.CSS(chartStyle+style), Script: template.JS(script()), Plans: faults.PlanNotes(s), Answers: answers(s), Chart: newTimeline(s, now)}
	v.Waiting = slices.Concat(s.Waiting, api.RollbackNotes(s, now), faults.CrashNotes(s, now), api.SavedWALNotes(s.Members))
	v.Faults = slices.DeleteFunc(faults.Incidents(s), func(i notify.Incident) bool { return i.Worst() == alarm.Info })
	for _, m := range s.Members {
		if m.Role == api.RolePrimary {
			v.Leader = append(v.Leader, memberBox(s, m))
		} else {
			v.Others = append(v.Others, memberBox(s, m))
		}
		for _, d := range m.Disks {
			x := disk{Name: m.Node + ": " + d.Name, Used: int(100 - 100*d.Free/max(d.Size, 1)), Free: d.Free, Growth: "not known yet"}
			if d.Growth != nil {
				x.Growth = "not growing"
			}
			if d.Growth != nil && *d.Growth > 0 {
				x.Growth = "+" + units.Bytes(*d.Growth) + " a day"
			}
			if d.DaysUntilFull != nil {
				full := now.UTC().Add(time.Duration(*d.DaysUntilFull * float64(24*time.Hour)))
				x.Growth += fmt.Sprintf(", full in %.0f days, on %s", *d.DaysUntilFull, full.Format("Jan\u00a02,\u00a02006"))
			}
			v.Disks = append(v.Disks, x)
		}
	}
	for _, p := range s.Proxies {
		v.Clients = append(v.Clients, proxyBox(p))
	}
	return v
}

func answers(s api.Status) []answer {
	of := func(question string, v api.Verdict, ifYes string) answer {
		words := map[api.Answer][2]string{api.Yes: {"Yes", "held"}, api.No: {"No", "broken"}, api.Unknown: {"Unknown", "unknown"}}[v.Answer]
		return answer{question, words[0], sentence(cmp.Or(v.Why, ifYes)), words[1]}
	}
	copies := fmt.Sprintf("the primary is %s, and each commit waits for %d of %s", s.Primary, s.K, strings.Join(s.S, ", "))
	if len(s.S) == 0 {
		copies = "the primary is " + s.Primary + ", and commits are on its disk only"
	}
	span := "to any time from " + when(s.Archive.RestorableFrom) + " to " + when(s.Archive.CompleteUntil)
	return []answer{
		of("Can I write?", s.Writes(), copies),
		of("Would a failover work?", s.Failover(), "a standby would take over without losing a commit"),
		of("Can I restore?", s.Restore(), span),
	}
}

func memberBox(s api.Status, m api.Member) box {
	b := box{Name: m.Node, Role: m.RoleLabel(), State: m.State.Label(), Class: "unknown"}
	switch {
	case !m.Answers || m.State == api.StateStopped || m.Role == api.RolePrimary && s.Writes().Answer == api.No:
		b.Class = "broken"
	case len(s.AlarmKinds(m)) == 0 && s.Known && slices.Contains([]api.State{api.StateOpen, api.StateStreaming, api.StateVoting}, m.State):
		b.Class = "held"
	}
	if m.LagBytes != nil && m.Unreplayed != nil {
		b.Facts = append(b.Facts, "flush lag "+units.Bytes(*m.LagBytes)+", replay lag "+units.Bytes(*m.Unreplayed))
	}
	b.Facts = append(b.Facts, cmp.Or(m.Postgres, m.Address))
	if m.Zone != "" {
		b.Facts = append(b.Facts, "zone "+m.Zone)
	}
	if kinds := s.AlarmKinds(m); len(kinds) > 0 {
		b.Facts = append(b.Facts, "alarms: "+strings.Join(alarm.Names(kinds), ", "))
	}
	return b
}

func proxyBox(p protocol.Proxy) box {
	b := box{Name: p.Name, Role: "proxy on " + p.Host, State: "routing to " + p.Primary, Class: "held", Facts: []string{fmt.Sprintf("%d sessions, %d waiting", p.Sessions, p.Waiting), p.Listen}}
	if !p.Connected {
		b.State, b.Class, b.Facts = "not connected", "unknown", []string{"last seen " + when(p.LastSeen)}
	} else if p.Problem != "" {
		b.State, b.Class, b.Facts = "failing", "broken", append(b.Facts, p.Problem)
	}
	return b
}

func when(t time.Time) string { return t.UTC().Format("Jan\u00a02, 15:04:05\u00a0MST") }

// sentence leaves a text that begins with a member's name in lower case.
func sentence(words string) string {
	for _, word := range []string{"the ", "there ", "no ", "nobody ", "nothing ", "an ", "to ", "automatic ", "primary ", "commits ", "your ", "cannot ", "a standby "} {
		if strings.HasPrefix(words, word) {
			words = strings.ToUpper(words[:1]) + words[1:]
		}
	}
	return strings.TrimSuffix(words, ".") + "."
}

// withCode escapes text, and shows what is between backticks as code.
func withCode(words string) template.HTML {
	var b strings.Builder
	parts := strings.Split(words, "`")
	for i, part := range parts {
		part = template.HTMLEscapeString(part)
		if i%2 == 1 && i+1 < len(parts) {
			part = "<code>" + part + "</code>"
		}
		b.WriteString(part)
	}
	return template.HTML(b.String())
}
