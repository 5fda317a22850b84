package show

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// summaryLines leaves room on a 25-line screen for progress lines and the HTML path.
const summaryLines = 22

// Summary writes the verdict and the most important details on one screen.
func Summary(w io.Writer, d diagnose.Diagnosis) error {
	out := termtext.Fit(headline(d), 1)
	for _, s := range d.Verdict.Sentences {
		out += termtext.Fit("  "+s, 3)
	}
	out += termtext.Fit("Next step: "+d.Verdict.Advice, 3)
	for _, s := range caveats(d) {
		out += termtext.Fit(s, 2)
	}
	if len(d.Breakdown) > 0 && d.Verdict.Cause != diagnose.CauseIdle {
		out += "\n" + largestParts(d)
	}
	out += "\n"
	const footerLines = 2
	rest := findings(d)
	for ; len(rest) > 0; rest = rest[1:] {
		free := summaryLines - footerLines - strings.Count(out, "\n")
		if free < 1 {
			break
		}
		out += termtext.Fit(rest[0], min(free, 2))
	}
	out += termtext.Fit(serverLine(d), 1)
	if len(rest) > 0 {
		out += fmt.Sprintf("There are more findings (%d). ", len(rest))
	}
	_, err := io.WriteString(w, out+"Use --verbose for the full report.\n")
	return err
}

func headline(d diagnose.Diagnosis) string {
	return fmt.Sprintf("Verdict: %s (storage bottleneck: %s)", d.Verdict.Cause, d.Verdict.Storage)
}

func serverLine(d diagnose.Diagnosis) string {
	s := d.Server
	if s.Pooler {
		s.Role += " via a pooler"
	}
	return fmt.Sprintf("PostgreSQL %s %s, %d samples in %.0f s, database %s at %s", s.Version, s.Role, d.Sampling.Samples, d.Seconds, s.Database, s.Address)
}

// caveats qualify every figure of the report.
func caveats(d diagnose.Diagnosis) []string {
	var out []string
	if d.Simulated {
		out = append(out, "The disk is simulated (holdfast simdisk): these are not hardware measurements.")
	}
	if i := d.Interrupted; i != nil {
		out = append(out, fmt.Sprintf("After %.1f s (%s): %s.", i.AtS, i.What, i.Text))
	}
	return out
}

func largestParts(d diagnose.Diagnosis) string {
	out := "Share of session time (no mean per transaction is known):\n"
	if d.Ms != nil {
		out = fmt.Sprintf("Mean transaction: %s ms at %s tps\n", opt(d.Ms), opt(d.Rates.TPS))
	}
	parts := slices.Clone(d.Breakdown)
	slices.SortStableFunc(parts, func(x, y diagnose.Part) int { return cmp.Compare(y.Share, x.Share) })
	for _, p := range parts[:min(3, len(parts))] {
		if p.Share < 0.01 {
			break
		}
		out += fmt.Sprintf("  %-25s %3.0f %%", labels[p.Name], 100*p.Share)
		if p.Ms != nil {
			out += fmt.Sprintf(" %9s ms", number(*p.Ms))
		}
		out += "\n"
	}
	return out
}

// findings lists the secondary results, most urgent first.
func findings(d diagnose.Diagnosis) []string {
	var out []string
	traps := func(level, label string) {
		for _, t := range d.Traps {
			if t.Level == level {
				out = append(out, label+t.Text)
			}
		}
	}
	traps(diagnose.Danger, "Danger: ")
	for _, p := range d.WhatIf {
		out = append(out, "Estimate: "+p.Sentence)
	}
	traps(diagnose.Warning, "Warning: ")
	for _, s := range d.Symptoms {
		if s.Answer == diagnose.Yes {
			out = append(out, "Symptom: "+s.Name+": "+s.Evidence)
		}
	}
	for _, m := range d.Missing {
		out = append(out, "Not measured: "+m)
	}
	return out
}
