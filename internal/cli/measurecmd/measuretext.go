package measurecmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// factOrder is the order in which facts are read.
var factOrder = [...]struct{ key, label string }{
	{"filesystem", "file system"}, {"mount_point", "mounted at"}, {"mount_options", "mount options"}, {"device", "device"},
	{"model", "model"}, {"write_cache", "write cache"}, {"fua", "FUA"}, {"rotational", "rotational"}, {"kernel", "kernel"}, {"cpu", "CPU"},
}

// diskText gives the answer, then one screen of details or, if verbose, all of them.
func diskText(r *measure.Report, verbose bool) string {
	if len(r.Steps) == 0 {
		return readsLine(r.Reads)
	}
	var b strings.Builder
	b.WriteString(termtext.Fit(diskAnswer(r), 3))
	for _, c := range r.Compare {
		fmt.Fprintf(&b, "  %.2f times the %s reference (%g ms, published)\n", c.Times, c.Name, c.FlushMs)
	}
	b.WriteString(readsLine(r.Reads))
	b.WriteString(termtext.Fit("Durability: "+r.Verdict.Word+". "+r.Verdict.Text, 4))
	fmt.Fprintf(&b, "\n%-12s %-10s %-9s %9s %9s %9s %9s %8s\n", "pattern", "call", "cache", "p50 ms", "p99 ms", "mean ms", "max ms", "flushes")
	if verbose {
		printDiskDetails(&b, r)
	} else {
		printDiskSummary(&b, r)
	}
	return b.String()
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
	fmt.Fprintf(b, "Showing %d of %d flush tests (%d unstable, %d skipped). Use --verbose for the full report.\n", shown, len(r.Steps), unstable, skipped)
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

// readsLine is empty if reads were not measured.
func readsLine(reads []measure.ReadResult) string {
	var parts []string
	for _, r := range reads {
		if r.Latency == nil {
			return termtext.Fit("Random reads were skipped: "+r.Skipped, 1)
		}
		parts = append(parts, fmt.Sprintf("%.3f ms, %.0f IOPS at queue depth %d", r.P50Ms, r.IOPS, r.QueueDepth))
	}
	if len(parts) == 0 {
		return ""
	}
	return termtext.Fit("Random 8 KiB reads: "+strings.Join(parts, "; "), 2)
}

// diskComparison has one row per disk.
func diskComparison(reports []*measure.Report) string {
	var b strings.Builder
	if steady := slices.DeleteFunc(slices.Clone(reports), func(r *measure.Report) bool { return r.Headline == nil }); len(steady) > 1 {
		slices.SortStableFunc(steady, func(a, b *measure.Report) int { return cmp.Compare(*a.Headline, *b.Headline) })
		fast, slow := steady[0], steady[len(steady)-1]
		b.WriteString(termtext.Fit(fmt.Sprintf("A WAL flush takes %.1f times as long in %s as in %s.", *slow.Headline / *fast.Headline, slow.Path, fast.Path), 3) + "\n")
	}
	fmt.Fprintf(&b, "%-24s%19s%19s%19s\n", "", "flush", "reads, depth 1", "reads, depth 32")
	fmt.Fprintf(&b, "%-24s%10s%9s%10s%9s%10s%9s  %s\n", "path", "p50 ms", "p99 ms", "p50 ms", "IOPS", "p50 ms", "IOPS", "durability")
	var notes string
	for _, r := range reports {
		columns := slices.Repeat([]string{fmt.Sprintf("%10s%9s", "-", "-")}, 3)
		flush, _ := r.MainStep()
		if flush.Latency != nil {
			columns[0] = fmt.Sprintf("%10.3f%9.3f", flush.P50Ms, flush.P99Ms)
		}
		if flush.NotSteady != "" {
			notes += termtext.Fit("Flushes in "+r.Path+" are unstable: "+flush.NotSteady+".", 3)
		}
		for i, read := range r.Reads {
			if read.Latency != nil {
				columns[1+i] = fmt.Sprintf("%10.3f%9.0f", read.P50Ms, read.IOPS)
			}
		}
		fmt.Fprintf(&b, "%-24s%s  %s\n", termtext.Tail(r.Path, 24), strings.Join(columns, ""), r.Verdict.Word)
	}
	return b.String() + notes
}
