// Package audit reports what puts data or availability at risk in a setup.
// Checks are pure functions of the state that they are given.
package audit

import (
	"slices"
	"sort"
)

// Severity ranks a finding.
type Severity string

const (
	// Risk means that a failure can lose data, or that a reboot is not safe.
	Risk Severity = "risk"
	// Warning means avoidable downtime, latency or cost.
	Warning Severity = "warning"
)

// Finding is one problem. Check is a stable identifier.
type Finding struct {
	Check       string   `json:"check"`
	Severity    Severity `json:"severity"`
	Object      string   `json:"object"`
	Also        []string `json:"also,omitempty"`    // the other objects that have it from the same cause
	Sources     []string `json:"sources,omitempty"` // the files that define the objects
	Problem     string   `json:"problem"`
	Consequence string   `json:"consequence"`
	Fix         string   `json:"fix"`
	Commands    []string `json:"commands,omitempty"` // shell commands that apply the fix

	// Cause identifies what several objects can share, such as the manifest that they are rendered from.
	Cause string `json:"-"`
}

// NotChecked names the checks that lacked their input for one reason.
type NotChecked struct {
	What string   `json:"what"`
	Also []string `json:"also,omitempty"` // the other objects
	Why  string   `json:"why"`

	topic, object string
}

// Database is a database that the input shows.
type Database struct {
	Object  string   `json:"object"`
	Type    string   `json:"type"` // what runs it
	Sources []string `json:"sources,omitempty"`
	Checked bool     `json:"checked"`
	Why     string   `json:"why,omitempty"` // if it was not checked

	// File defines it. It tells apart two databases of one name.
	File string `json:"-"`
}

// Report is the result of `holdfast check`.
type Report struct {
	Schema     int          `json:"schema"`
	Summary    string       `json:"summary"`
	AtRisk     bool         `json:"at_risk"`
	Undecided  bool         `json:"undecided"` // the input was invalid, or no database in it could be checked
	Databases  []Database   `json:"databases,omitzero"`
	Findings   []Finding    `json:"findings"`
	NotChecked []NotChecked `json:"not_checked"`

	// These give positions in the lists, so that adding to a long report stays cheap. That of
	// a finding counts from the first of its severity.
	findingAt  map[findingKey]int
	skippedAt  map[[2]string]int
	databaseAt map[[4]string]int
}

// wording is what a finding says of its objects.
type wording struct {
	check                     string
	severity                  Severity
	problem, consequence, fix string
}

func (f Finding) wording() wording {
	return wording{f.Check, f.Severity, f.Problem, f.Consequence, f.Fix}
}

// findingKey has either an object or a cause.
type findingKey struct {
	wording
	object, cause string
}

// NewReport returns a report without findings.
func NewReport() *Report {
	return &Report{Schema: 1, Findings: []Finding{}, NotChecked: []NotChecked{},
		findingAt: map[findingKey]int{}, skippedAt: map[[2]string]int{}, databaseAt: map[[4]string]int{}}
}

// Add records a finding. It joins an equal one of the same object or cause. Risks stay ahead of warnings.
func (r *Report) Add(f Finding) {
	first := sort.Search(len(r.Findings), func(i int) bool { return r.Findings[i].Severity >= f.Severity })
	end := sort.Search(len(r.Findings), func(i int) bool { return r.Findings[i].Severity > f.Severity })
	keys := []findingKey{{wording: f.wording(), object: f.Object}}
	if f.Cause != "" {
		keys = append(keys, findingKey{wording: f.wording(), cause: f.Cause})
	}
	at := end
	for _, key := range keys {
		if i, ok := r.findingAt[key]; ok {
			at = min(at, first+i)
		}
	}
	if at < end {
		r.Findings[at].join(f)
		return
	}
	for _, key := range keys {
		r.findingAt[key] = end - first
	}
	r.AtRisk = r.AtRisk || f.Severity == Risk
	r.Findings = slices.Insert(r.Findings, end, f.withOwnLists())
}

// Distinct returns the findings as the text shows them: those that differ only in their objects are one.
func (r *Report) Distinct() []Finding {
	var distinct []Finding
	at := map[wording]int{}
	for _, f := range r.Findings {
		if i, ok := at[f.wording()]; ok {
			distinct[i].join(f)
		} else {
			at[f.wording()] = len(distinct)
			distinct = append(distinct, f.withOwnLists())
		}
	}
	return distinct
}

// withOwnLists returns a copy that join can append to.
func (f Finding) withOwnLists() Finding {
	f.Also, f.Sources, f.Commands = slices.Clip(f.Also), slices.Clip(f.Sources), slices.Clip(f.Commands)
	return f
}

func (f *Finding) join(o Finding) {
	for _, object := range append([]string{o.Object}, o.Also...) {
		if object != f.Object {
			f.Also = appendNew(f.Also, object)
		}
	}
	f.Sources, f.Commands = appendNew(f.Sources, o.Sources...), appendNew(f.Commands, o.Commands...)
}

// appendNew appends the items that list lacks.
func appendNew(list []string, items ...string) []string {
	for _, item := range items {
		if !slices.Contains(list, item) {
			list = append(list, item)
		}
	}
	return list
}

// Skip records that something was not checked. Each reason gets one entry.
func (r *Report) Skip(what, why string) { r.skip(NotChecked{What: what, Why: why, object: what}) }

// SkipTopic records that one topic of an object was not checked. Each topic and reason get one entry.
func (r *Report) SkipTopic(topic, object, why string) {
	r.skip(NotChecked{What: topic + " of " + object, Why: why, topic: topic, object: object})
}

func (r *Report) skip(n NotChecked) {
	key := [2]string{n.topic, n.Why}
	i, ok := r.skippedAt[key]
	switch {
	case !ok:
		r.skippedAt[key] = len(r.NotChecked)
		r.NotChecked = append(r.NotChecked, n)
	case r.NotChecked[i].object != n.object:
		r.NotChecked[i].Also = appendNew(r.NotChecked[i].Also, n.object)
	}
}

// List records a database. One that several overlays render alike is listed once.
func (r *Report) List(d Database) {
	key := [4]string{d.Object, d.File, d.Type, d.Why}
	if i, ok := r.databaseAt[key]; ok {
		r.Databases[i].Sources = appendNew(r.Databases[i].Sources, d.Sources...)
		return
	}
	r.databaseAt[key], d.Sources = len(r.Databases), slices.Clip(d.Sources)
	r.Databases = append(r.Databases, d)
}
