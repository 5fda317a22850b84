// Package audit reports what puts data or availability at risk in a setup.
// Checks are pure functions of the state that they are given.
package audit

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// Severity ranks a finding.
type Severity string

const (
	// Risk means that a failure can lose data, or that a reboot is not safe.
	Risk Severity = "risk"
	// Warning means avoidable downtime, latency or cost.
	Warning Severity = "warning"
)

// Finding is one problem with one object. Check is a stable identifier.
type Finding struct {
	Check       string   `json:"check"`
	Severity    Severity `json:"severity"`
	Object      string   `json:"object"`
	Sources     []string `json:"sources,omitempty"` // the files that define the object
	Problem     string   `json:"problem"`
	Consequence string   `json:"consequence"`
	Fix         string   `json:"fix"`
	Commands    []string `json:"commands,omitempty"` // shell commands that apply the fix
}

// NotChecked names a check that lacked its input.
type NotChecked struct {
	What string `json:"what"`
	Why  string `json:"why"`
}

// Report is the result of `holdfast check`.
type Report struct {
	Schema     int          `json:"schema"`
	Summary    string       `json:"summary"`
	AtRisk     bool         `json:"at_risk"`
	Undecided  bool         `json:"undecided"` // the input was invalid, or no database in it could be checked
	Findings   []Finding    `json:"findings"`
	NotChecked []NotChecked `json:"not_checked"`
}

// NewReport returns a report without findings.
func NewReport() *Report {
	return &Report{Schema: 1, Findings: []Finding{}, NotChecked: []NotChecked{}}
}

// Add records a finding. One that differs only in its source joins the first. Risks stay ahead of warnings.
func (r *Report) Add(f Finding) {
	for i, have := range r.Findings {
		if have.Check == f.Check && have.Severity == f.Severity && have.Object == f.Object && have.Problem == f.Problem && have.Fix == f.Fix {
			r.Findings[i].Sources = slices.Compact(append(have.Sources, f.Sources...))
			return
		}
	}
	r.AtRisk = r.AtRisk || f.Severity == Risk
	at, _ := slices.BinarySearchFunc(r.Findings, f, func(have, f Finding) int {
		return cmp.Or(cmp.Compare(have.Severity, f.Severity), -1)
	})
	r.Findings = slices.Insert(r.Findings, at, f)
}

// Skip records, once, that something was not checked.
func (r *Report) Skip(what, why string) {
	if n := (NotChecked{what, why}); !slices.Contains(r.NotChecked, n) {
		r.NotChecked = append(r.NotChecked, n)
	}
}

// Text formats the report for a terminal. The summary and the commands are not wrapped: scripts read the one, and people paste the other.
func (r *Report) Text() string {
	const maxLines = 8
	var b strings.Builder
	b.WriteString(termtext.Clean(r.Summary) + "\n")
	for _, f := range r.Findings {
		fmt.Fprintf(&b, "\n%s  %s  [%s]\n", strings.ToUpper(string(f.Severity)), termtext.Clean(f.Object), f.Check)
		for _, source := range f.Sources {
			fmt.Fprintf(&b, "  In %s\n", termtext.Clean(source))
		}
		b.WriteString(termtext.Fit("  "+f.Problem+" "+f.Consequence, maxLines))
		b.WriteString(termtext.Fit("  Fix: "+f.Fix, maxLines))
		for _, command := range f.Commands {
			fmt.Fprintf(&b, "    %s\n", termtext.Clean(command))
		}
	}
	if len(r.NotChecked) > 0 {
		b.WriteString("\nNot checked:\n")
	}
	for _, n := range r.NotChecked {
		b.WriteString(termtext.Fit("- "+n.What+": "+n.Why, maxLines))
	}
	return b.String()
}
