package show

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// Pair is a fact with its value in words.
type Pair struct{ Name, Value string }

// width is what a terminal has at least.
const width = termtext.Width

// wrap breaks a line at words, with the rest indented by two more.
func wrap(s, indent string) string { return wrapTo(termtext.Clean(s), indent, width) }

func wrapTo(s, indent string, width int) string {
	words := strings.Split(strings.TrimRight(s, " "), " ")
	words[0] = indent + words[0]
	return strings.Join(termtext.Fill(words, width, indent+"  "), "\n")
}

func short(s string, n int) string {
	s = strings.Join(strings.Fields(s), " ")
	if utf8.RuneCountInString(s) <= n {
		return s
	}
	return string([]rune(s)[:n-1]) + "…"
}

func number(v float64) string {
	switch {
	case v == 0:
		return "0"
	case v < 0.005 && v > 0:
		return "< 0.01"
	case v < 100:
		return fmt.Sprintf("%.2f", v)
	case v < 1000:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.0f", v)
}

func opt(p *float64) string {
	if p == nil {
		return "n/a"
	}
	return number(*p)
}

func trim(v float64) string { return fmt.Sprintf("%.3g", v) }

// Rates are the rates of a diagnosis in words; what is not known is "n/a".
func Rates(d diagnose.Diagnosis) []Pair {
	r, s := d.Rates, d.Storage
	of := func(p *float64, format func(float64) string) string {
		if p == nil {
			return "n/a"
		}
		return format(*p)
	}
	percent := func(v float64) string { return fmt.Sprintf("%.1f %%", 100*v) }
	source := func(p *float64, from string) string {
		if p == nil {
			return "n/a"
		}
		return number(*p) + " ms (" + from + ")"
	}
	out := []Pair{
		{"transactions per second", opt(r.TPS)},
		{"sessions", fmt.Sprintf("%s (active %s, idle in transaction %s)", opt(r.Sessions), opt(r.Active), opt(r.IdleInTransaction))},
		{"logins per second", opt(r.LoginsPerS)},
		{"buffer hit ratio", of(r.HitRatio, percent)},
		{"page reads", fmt.Sprintf("%s per second, %s per transaction", opt(r.ReadsPerS), opt(r.ReadsPerTx))},
		{"page read latency", source(s.ReadMs, s.ReadSource)},
		{"WAL flush latency", source(s.FlushMs, s.FlushSource)},
		{"WAL per transaction", of(r.WALBytesPerTx, units.Bytes)},
		{"full-page images per transaction", opt(r.FullPageImagesPerTx)},
		{"checkpoints", fmt.Sprintf("%s (requested: %s)", opt(r.Checkpoints), opt(r.CheckpointsForced))},
		{"temporary files per second", of(r.TempBytesPerS, units.Bytes)},
		{"statements per transaction", opt(r.StatementsPerTx)},
		{"round trip (SELECT 1)", of(r.RoundTripMs, func(v float64) string { return fmt.Sprintf("%.3f ms", v) })},
	}
	if s.LimitWhy != "" {
		out = append(out, Pair{"reads limited by " + s.Limit, s.LimitWhy})
	}
	if s.RegimeText != "" {
		out = append(out, Pair{"read rate change", s.RegimeText})
	}
	return out
}

// Machine is the host's part in words.
func Machine(h *diagnose.Host) []Pair {
	pc := func(p *float64) string {
		if p == nil {
			return "n/a"
		}
		return fmt.Sprintf("%.1f %%", *p)
	}
	out := []Pair{
		{"CPUs", fmt.Sprintf("%d, %s busy, steal %s, iowait %s", h.Cores, pc(h.BusyPercent), pc(h.StealPercent), pc(h.IOWait))},
		{"CPU seconds", fmt.Sprintf("%s total, %s in Postgres (%s ms per transaction)", opt(h.CPUSeconds), opt(h.ServerCPU), opt(h.ServerCPUMs))},
		{"pressure (PSI, some)", fmt.Sprintf("CPU %s, I/O %s, memory %s", pc(h.PSICPU), pc(h.PSIIO), pc(h.PSIMemory))},
	}
	if h.CPULimit != nil || h.MemoryLimit != nil || h.Throttled != nil && *h.Throttled > 0 {
		limit := "none"
		if h.CPULimit != nil {
			limit = fmt.Sprintf("%.2f cores", *h.CPULimit)
		}
		memory := "none"
		if h.MemoryLimit != nil {
			memory = units.Bytes(*h.MemoryLimit)
		}
		out = append(out, Pair{"cgroup", fmt.Sprintf("limit %s, memory %s, throttled %s", limit, memory, pc(h.Throttled))})
	}
	for _, d := range []struct {
		name string
		d    *diagnose.Device
	}{{"data", h.Data}, {"WAL", h.WAL}} {
		if d.d == nil || d.name == "WAL" && h.SameDevice != nil && *h.SameDevice {
			continue
		}
		name := d.name
		if d.name == "data" && h.SameDevice != nil && *h.SameDevice {
			name = "data and WAL"
		}
		out = append(out, Pair{name, fmt.Sprintf("%s on %s (%s)", d.d.FileSystem, d.d.Device, d.d.Options)})
		if d.d.IOPS != nil {
			out = append(out, Pair{"", fmt.Sprintf("%s IOPS, %s MB/s, %.0f %% busy, queue %s; read %s, write %s, flush %s ms",
				number(*d.d.IOPS), opt(d.d.MBps), 100**d.d.Util, opt(d.d.Queue), opt(d.d.ReadMs), opt(d.d.WriteMs), opt(d.d.FlushMs))})
		}
		if d.d.Plateau != "" {
			out = append(out, Pair{"", d.d.Plateau})
		}
	}
	return append(out, Pair{"clock source", h.Clock})
}

const fewSamplesText = "Too few samples caught a transaction to say where its time goes. A longer --for takes more."

// waitShare is "n/a" if the percentage would rest on a few samples.
func waitShare(d diagnose.Diagnosis, w diagnose.Wait) string {
	sessions := 0.0
	for _, other := range d.Waits {
		sessions += other.Sessions
	}
	if sessions*float64(d.Sampling.Samples) < diagnose.FewestSightings {
		return "n/a"
	}
	return fmt.Sprintf("%.1f %%", 100*w.Share)
}
