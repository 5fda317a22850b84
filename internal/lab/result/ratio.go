package result

import (
	"fmt"
	"math"

	"github.com/holdfast-db/holdfast/internal/measure/stats"
)

// smallMargin is the difference, as a fraction, below which an interval that
// holds 1 says that there is none worth speaking of, however small the noise.
const smallMargin = 0.05

// InterpretRatio says in words what a ratio shows, and whether that is a difference.
// noise is the half-width of the noise between equal cells as a fraction, 0
// where it is not known. An interval that holds 1 shows that two things are
// alike only where it is no wider than the noise (or than 5 %); a wider one
// shows that there were not enough repetitions to tell.
func InterpretRatio(ratio, lo, hi, noise float64) (text string, different bool) {
	reach := math.Max(hi-1, 1/math.Max(lo, 1e-9)-1) // how far from 1 it goes, either way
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

// NoiseOf is the half-width of the noise of a metric on a disk ("" for any), 0
// where the run has none. That of the disk's own A/A pairs goes before that of
// equal cells, and of several the widest counts.
func NoiseOf(noise []Noise, experiment, metric, disk string) float64 {
	own, all := 0.0, 0.0
	for _, n := range noise {
		if n.Metric != metric || experiment != "" && n.Experiment != "" && n.Experiment != experiment {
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

// Ratio is how many times as large a metric is in one group as in another, over
// the repetitions (blocks) that both have.
type Ratio struct {
	Point, Lo, Hi float64 // Lo and Hi are NaN where one repetition bounds nothing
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
