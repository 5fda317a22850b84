package measure

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/holdfast-db/holdfast/internal/measure/stats"
)

const (
	window    = 100 * time.Millisecond
	enough    = 10                 // windows from which a word on steadiness can be said
	mostWins  = 600                // windows that are kept; longer steps have wider ones
	driftP    = 0.01               // a drift must be this unlikely by chance
	driftSize = 0.20               // and this large over the step
	topNs     = int64(24 * 3.6e12) // a day, the longest latency that can be recorded

	// A step is throttled in bursts when so much of its time goes into a few flushes
	// that each take so many times the median.
	burstShare = 0.3
	burstTimes = 10
	burstLeast = 5
)

// newHistogram counts nanoseconds with three digits, unclamped up to a day.
func newHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1, topNs, 3) }

// recorder keeps the latencies of one step, in all and per window, in a memory that does
// not grow with the step.
type recorder struct {
	count int64
	total *hdrhistogram.Histogram
	width time.Duration
	wins  []*stretch
	last  time.Duration
}

// stretch is what ended within a window, by the logarithm of its time: to half a percent.
type stretch struct {
	at      int64 // its beginning, in widths
	seen    map[int16]int64
	longest time.Duration
}

const perE = 100 // buckets for each factor e

func bucket(took time.Duration) int16 { return int16(math.Log(float64(max(took, 1))) * perE) }

func value(b int16) float64 { return math.Exp((float64(b) + 0.5) / perE) }

func newRecorder() *recorder { return &recorder{total: newHistogram(), width: window} }

// record adds a flush that ended at (on the step's clock) and took that long.
func (r *recorder) record(at, took time.Duration) error {
	if err := r.total.RecordValue(int64(took)); err != nil {
		return fmt.Errorf("record a flush of %v: %w", took, err)
	}
	r.count++
	r.last = at
	for at/r.width >= mostWins {
		r.widen()
	}
	n := int64(at / r.width)
	if len(r.wins) == 0 || r.wins[len(r.wins)-1].at != n {
		r.wins = append(r.wins, &stretch{at: n, seen: map[int16]int64{}})
	}
	w := r.wins[len(r.wins)-1]
	w.seen[bucket(took)]++
	w.longest = max(w.longest, took)
	return nil
}

// widen makes two windows one.
func (r *recorder) widen() {
	r.width *= 2
	var wins []*stretch
	for _, w := range r.wins {
		w.at /= 2
		if len(wins) == 0 || wins[len(wins)-1].at != w.at {
			wins = append(wins, w)
			continue
		}
		into := wins[len(wins)-1]
		for b, n := range w.seen {
			into.seen[b] += n
		}
		into.longest = max(into.longest, w.longest)
	}
	r.wins = wins
}

// result closes the step: one distribution, or two regimes.
func (r *recorder) result(s Step) (StepResult, error) {
	res := StepResult{Step: s, Count: r.count}
	medians := make([]float64, len(r.wins))
	for i, w := range r.wins {
		medians[i] = w.median()
	}
	if c, ok := stats.ChangePoint(medians); ok && len(medians) >= enough {
		split := time.Duration(r.wins[c.At-1].at+1) * r.width
		var err error
		res.Regimes, err = r.regimes(c.At, split)
		res.NotSteady = fmt.Sprintf("latency changed after %.1f s from %.3f to %.3f ms (throttling, burst credits or other load)",
			split.Seconds(), c.Before/1e6, c.After/1e6)
		return res, err
	}
	lat, err := latency(r.total)
	if err != nil {
		return res, err
	}
	res.Latency = &lat
	res.NotSteady = r.bursts()
	if res.NotSteady != "" {
		res.inBursts = true
		return res, nil
	}
	if len(medians) >= enough {
		tr := stats.TestTrend(medians, 0.95)
		if tr.P < driftP && math.Abs(tr.Change) >= driftSize {
			res.NotSteady = fmt.Sprintf("the median drifted by %+.0f %% over the step", 100*tr.Change)
		}
	}
	return res, nil
}

// bursts says whether flushes are quick until an allowance is used up, and then wait for
// the next: no window's median shows it.
func (r *recorder) bursts() string {
	median := float64(r.total.ValueAtQuantile(50))
	var all, held float64
	var n int64
	for _, b := range r.total.Distribution() {
		mid := float64(b.From+b.To) / 2
		all += mid * float64(b.Count)
		if mid >= burstTimes*median {
			held, n = held+mid*float64(b.Count), n+b.Count
		}
	}
	if n < burstLeast || held < burstShare*all {
		return ""
	}
	meanMs, decimals := held/float64(n)/1e6, 0
	if meanMs < 10 {
		decimals = 2
	}
	return fmt.Sprintf("%.0f %% of the time went to %d flushes of %.*f ms on average (throttling or other load), so the median understates the cost",
		100*held/all, n, decimals, meanMs)
}

// median of a window that is not empty, in ns. A longer stall is no window and shows in
// the maximum.
func (w *stretch) median() float64 {
	total, below := int64(0), int64(0)
	for _, n := range w.seen {
		total += n
	}
	for _, b := range slices.Sorted(maps.Keys(w.seen)) {
		below += w.seen[b]
		if 2*below >= total {
			return value(b)
		}
	}
	return 0
}

func (r *recorder) regimes(first int, split time.Duration) ([]Regime, error) {
	out := []Regime{{ToS: split.Seconds()}, {FromS: split.Seconds(), ToS: r.last.Seconds()}}
	for i, wins := range [][]*stretch{r.wins[:first], r.wins[first:]} {
		h := newHistogram()
		for _, w := range wins {
			w.seen[bucket(w.longest)]-- // the longest is kept as it was
			if err := h.RecordValue(int64(w.longest)); err != nil {
				return nil, err
			}
			for b, n := range w.seen {
				if err := h.RecordValues(int64(value(b)), n); err != nil {
					return nil, err
				}
			}
		}
		out[i].Count = h.TotalCount()
		var err error
		if out[i].Latency, err = latency(h); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// latency sums up a histogram of nanoseconds.
func latency(h *hdrhistogram.Histogram) (Latency, error) {
	us := hdrhistogram.New(1, topNs/1000, 3)
	for _, b := range h.Distribution() {
		if b.Count == 0 {
			continue
		}
		if err := us.RecordValues((b.From+b.To)/2/1000, b.Count); err != nil {
			return Latency{}, fmt.Errorf("convert a histogram: %w", err)
		}
	}
	enc, err := us.Encode(hdrhistogram.V2CompressedEncodingCookieBase)
	if err != nil {
		return Latency{}, fmt.Errorf("encode a histogram: %w", err)
	}
	const ms = 1e6
	return Latency{
		P50Ms:     float64(h.ValueAtQuantile(50)) / ms,
		P99Ms:     float64(h.ValueAtQuantile(99)) / ms,
		MeanMs:    h.Mean() / ms,
		MaxMs:     float64(h.Max()) / ms,
		Histogram: string(enc),
	}, nil
}
