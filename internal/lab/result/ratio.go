package result

import (
	"fmt"
	"math"

	"github.com/holdfast-db/holdfast/internal/measure/stats"
)

// smallMargin is the relative difference that counts as negligible, however small the noise is.
const smallMargin = 0.05

// InterpretRatio reports whether a ratio with the interval lo to hi shows a difference. If not, text says why.
// noise is the relative half-width of the noise between identical cells, or 0 if unknown.
// An interval that includes 1 shows equality only if it lies within the noise or smallMargin.
// A wider one needs more repetitions.
func InterpretRatio(ratio, lo, hi, noise float64) (text string, different bool) {
	reach := math.Max(hi-1, 1/math.Max(lo, 1e-9)-1) // the interval's largest distance from 1
	includesOne := lo <= 1 && hi >= 1
	switch {
	case includesOne && noise > 0 && reach <= noise:
		return "no difference beyond the noise of ± " + margin(noise), false
	case includesOne && reach <= smallMargin:
		return "no difference beyond ± " + margin(reach), false
	case includesOne:
		return fmt.Sprintf("not enough repetitions: could be %s to %s", moreOrLess(lo), moreOrLess(hi)), false
	case noise > 0 && math.Abs(math.Log(ratio)) <= math.Log1p(noise):
		return "no difference beyond the noise of ± " + margin(noise), false
	}
	return "", true
}

// NoiseOf returns the half-width of a metric's noise on a disk ("" for any), or 0 if the run has none.
// The disk's own A/A pairs take precedence. Among several entries, the widest counts.
func NoiseOf(noise []Noise, experiment, metric, disk string) float64 {
	own, all := 0.0, 0.0
	for _, n := range noise {
		otherExperiment := experiment != "" && n.Experiment != "" && n.Experiment != experiment
		if n.Metric != metric || otherExperiment {
			continue
		}
		switch n.Disk {
		case "":
			all = max(all, n.HalfWidth)
		case disk:
			own = max(own, n.HalfWidth)
		default:
			if disk == "" {
				all = max(all, n.HalfWidth)
			}
		}
	}
	if own > 0 {
		return own
	}
	return all
}

func margin(share float64) string { return percent(share, math.Ceil, -1e-9) }

// moreOrLess is a ratio as a difference: 21 % less, 33 % more.
func moreOrLess(ratio float64) string {
	d := math.Round((ratio - 1) * 100) // beyond a factor of ten the figure says nothing more
	switch {
	case d == 0:
		return "the same"
	case ratio < 0.1:
		return "a tenth or less"
	case ratio >= 10:
		return "ten times or more"
	case ratio >= 3:
		return Figure(ratio) + " times as much"
	case d < 0:
		return Count(-d) + " % less"
	}
	return Count(d) + " % more"
}

// Ratio is the quotient of a metric in two groups, with its 95 % interval over their N common repetitions.
type Ratio struct {
	Point, Lo, Hi float64 // Lo and Hi are NaN for a single repetition
	N             int
}

// RatioOf divides the median of a by that of b, as a reader of their table would. Few
// repetitions give a median no reliable interval, so the interval spans both its bootstrap
// and Student's interval of the paired ratios. ok is false where they share no repetition.
func RatioOf(a, b *Group, metric string, seed uint64) (r Ratio, ok bool) {
	va, vb := Paired(a, b, metric)
	paired := stats.RatioPaired(va, vb, confidence, seed)
	if len(va) == 0 || math.IsNaN(paired.Point) {
		return r, false
	}
	r = Ratio{Point: stats.Median(a.Values(metric)) / stats.Median(b.Values(metric)), Lo: math.NaN(), Hi: math.NaN(), N: len(va)}
	if r.N < 2 || math.IsInf(paired.Hi, 0) {
		return r, true
	}
	blocks, x, y := make([]float64, r.N), make([]float64, r.N), make([]float64, r.N)
	for i := range blocks {
		blocks[i] = float64(i)
	}
	medians := stats.Bootstrap(blocks, func(drawn []float64) float64 {
		for i, block := range drawn {
			x[i], y[i] = va[int(block)], vb[int(block)]
		}
		return stats.Median(x) / stats.Median(y)
	}, confidence, seed)
	r.Lo, r.Hi = min(paired.Lo, medians.Lo, r.Point), max(paired.Hi, medians.Hi, r.Point)
	return r, true
}

// Paired returns a metric of two groups for the repetitions that both have.
func Paired(a, b *Group, metric string) (va, vb []float64) {
	other := map[int]float64{}
	for _, c := range b.Usable() {
		if v, ok := c.Metrics[metric]; ok {
			other[c.Repetition] = v
		}
	}
	for _, c := range a.Usable() {
		v, ok := c.Metrics[metric]
		if w, both := other[c.Repetition]; ok && both {
			va, vb = append(va, v), append(vb, w)
		}
	}
	return va, vb
}
