package cli

import (
	"fmt"
	"io"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/termtext"
)

// factOrder is the order in which facts are read.
var factOrder = [...]struct{ key, label string }{
	{"filesystem", "file system"}, {"mount_point", "mounted at"}, {"mount_options", "mount options"}, {"device", "device"},
	{"model", "model"}, {"write_cache", "write cache"}, {"fua", "FUA"}, {"rotational", "rotational"}, {"kernel", "kernel"}, {"cpu", "CPU"},
}

// printDiskReport prints the answer, then one screen of details or, if verbose, all of them.
func printDiskReport(w io.Writer, r *measure.Report, verbose bool) error {
	var b strings.Builder
	b.WriteString(termtext.Fit(diskAnswer(r), 3))
	for _, c := range r.Compare {
		fmt.Fprintf(&b, "  %.2f times the %s reference (%g ms, published)\n", c.Times, c.Name, c.FlushMs)
	}
	b.WriteString(termtext.Fit("Durability: "+r.Verdict.Word+". "+r.Verdict.Text, 4))
	fmt.Fprintf(&b, "\n%-12s %-10s %-9s %9s %9s %9s %9s %8s\n", "pattern", "call", "cache", "p50 ms", "p99 ms", "mean ms", "max ms", "flushes")
	if verbose {
		printDiskDetails(&b, r)
	} else {
		printDiskSummary(&b, r)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func diskAnswer(r *measure.Report) string {
	s, isWAL := r.MainStep()
	name := "WAL flush latency"
	if !isWAL {
		name = "Flush latency of " + s.String()
	}
	switch {
	case s.Count == 0:
		return "Flush latency was not measured: every test was skipped."
	case s.Latency == nil:
		return name + " is unstable: " + s.NotSteady + "."
	case s.NotSteady != "":
		return fmt.Sprintf("%s is unstable (median %.3f ms, mean %.3f ms): %s.", name, s.P50Ms, s.MeanMs, s.NotSteady)
	}
	return fmt.Sprintf("%s: %.3f ms median, %.3f ms p99", name, s.P50Ms, s.P99Ms)
}

func printDiskSummary(b *strings.Builder, r *measure.Report) {
	const maxRows = 4
	shown, skipped, unstable := 0, 0, 0
	patterns := map[string]bool{}
	for _, s := range r.Steps {
		if s.Skipped != "" {
			skipped++
		}
		if s.NotSteady != "" {
			unstable++
		}
		if len(r.Steps) > maxRows && patterns[s.Pattern] {
			continue // one row per pattern
		}
		patterns[s.Pattern] = true
		shown++
		b.WriteString(termtext.Fit(stepRow(s), 1))
	}
	f := r.Facts
	fmt.Fprintf(b, "\nPath:         %s\n", termtext.Tail(r.Path, 86))
	for _, line := range []string{
		fmt.Sprintf("File system:  %s, mount options %s", f["filesystem"], f["mount_options"]),
		fmt.Sprintf("Device:       %s, write cache: %s, FUA: %s", termtext.Tail(f["device"], 45), f["write_cache"], f["fua"]),
		fmt.Sprintf("Kernel, CPU:  %s, %s", f["kernel"], f["cpu"]),
	} {
		b.WriteString(termtext.Fit(line, 1))
	}
	fmt.Fprintf(b, "Showing %d of %d tests (%d unstable, %d skipped). Use --verbose for the full report.\n", shown, len(r.Steps), unstable, skipped)
}

func printDiskDetails(b *strings.Builder, r *measure.Report) {
	for _, s := range r.Steps {
		b.WriteString(stepRow(s) + "\n")
		for _, g := range s.Regimes {
			fmt.Fprintf(b, "%33s%s\n", fmt.Sprintf("from %.1f to %.1f s", g.FromS, g.ToS), latencyColumns(g.Latency, g.Count))
		}
		for _, note := range []string{s.NotSteady, s.Suspicious} {
			if note != "" {
				b.WriteString(termtext.Fit("  ^ "+note, 3))
			}
		}
	}
	fmt.Fprintf(b, "\n%d KiB writes, %g s per test, in %s\n", r.Block/1024, r.ForS, termtext.Clean(r.Path))
	for _, f := range factOrder {
		fmt.Fprintf(b, "  %-14s %s\n", f.label, termtext.Clean(r.Facts[f.key]))
	}
	b.WriteString("\nPublished measurements (other machines and tools):\n")
	for _, p := range measure.PublishedFlushes() {
		fmt.Fprintf(b, "  %-38s %-13s %s\n", p.What, p.Figure, p.Source)
	}
}

func stepRow(s measure.StepResult) string {
	cache := "buffered"
	if s.Direct {
		cache = "direct"
	}
	row := fmt.Sprintf("%-12s %-10s %-9s", s.Pattern, s.Call, cache)
	if s.Skipped != "" {
		return row + " skipped: " + s.Skipped
	}
	if s.Latency != nil {
		row += latencyColumns(*s.Latency, s.Count)
	}
	if s.NotSteady != "" {
		row += "  unstable"
	}
	return row
}

func latencyColumns(l measure.Latency, count int64) string {
	return fmt.Sprintf(" %9.3f %9.3f %9.3f %9.3f %8d", l.P50Ms, l.P99Ms, l.MeanMs, l.MaxMs, count)
}
