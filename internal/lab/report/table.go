package report

import (
	"fmt"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// cellValue is a figure and its spread across repetitions ("" for one).
type cellValue struct{ Main, Spread string }

func valueOf(s result.Spread, ok bool, format func(float64) string) cellValue {
	if !ok {
		return cellValue{Main: "–"}
	}
	v := cellValue{Main: format(s.Median)}
	if lo, hi := format(s.Min), format(s.Max); s.N > 1 && lo != hi {
		v.Spread = lo + "–" + hi
	}
	return v
}

func figure(g *result.Group, metric string) cellValue {
	s, ok := g.Spread(metric)
	return valueOf(s, ok, result.Figure)
}

func both(v cellValue) string {
	if v.Spread == "" {
		return v.Main
	}
	return v.Main + " (" + v.Spread + ")"
}

// mark tells simulated numbers from real ones wherever they are printed.
func mark(simulated bool) string {
	if simulated {
		return "simulated"
	}
	return "real"
}

// tilde marks simulated rows.
func tilde(mark string) string {
	if mark == "simulated" {
		return " ~"
	}
	return ""
}

// metricName writes a metric's name for people, its unit in brackets.
func metricName(name string) string {
	for _, u := range []struct{ suffix, unit string }{
		{"_ms", "ms"}, {"_pct", "%"}, {"_mb", "MB"}, {"_bytes", "bytes"}, {"_s", "s"},
	} {
		if base, ok := strings.CutSuffix(name, u.suffix); ok {
			return fmt.Sprintf("%s (%s)", strings.ReplaceAll(base, "_", " "), u.unit)
		}
	}
	return strings.ReplaceAll(name, "_", " ")
}
