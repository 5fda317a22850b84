package measure

import (
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// recorded is a step of d in which the flush at second t takes ms(t).
func recorded(t *testing.T, d time.Duration, ms func(at float64) float64) StepResult {
	t.Helper()
	rec := newRecorder()
	for at := time.Duration(0); at < d; {
		took := time.Duration(ms(at.Seconds()) * float64(time.Millisecond))
		at += took
		if err := rec.record(at, took); err != nil {
			t.Fatal(err)
		}
	}
	res, err := rec.result(walStep)
	if err != nil {
		t.Fatal(err)
	}
	return res
}

func TestSteadyDriftingAndChanging(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	noisy := func(ms float64) float64 { return ms * math.Exp(0.2*r.NormFloat64()) }

	s := recorded(t, 2*time.Second, func(float64) float64 { return noisy(1) })
	if s.Latency == nil || s.NotSteady != "" || s.Regimes != nil {
		t.Errorf("steady: %+v", s)
	}
	s = recorded(t, 2*time.Second, func(at float64) float64 { return noisy(1 + 0.2*at) })
	if s.Latency == nil || !strings.Contains(s.NotSteady, "drifted by +") {
		t.Errorf("drifting: %+v", s)
	}
	s = recorded(t, 2*time.Second, func(at float64) float64 {
		if at > 1.4 {
			return noisy(5)
		}
		return noisy(1)
	})
	if s.Latency != nil || len(s.Regimes) != 2 || math.Abs(s.Regimes[0].ToS-1.4) > 0.11 || s.Regimes[1].MeanMs < 4 || s.Regimes[0].MeanMs > 1.2 {
		t.Errorf("changing: %+v", s)
	}
	// Half a second is too short for a word on it.
	s = recorded(t, 500*time.Millisecond, func(at float64) float64 {
		if at > 0.25 {
			return 5
		}
		return 1
	})
	if s.Latency == nil || s.NotSteady != "" {
		t.Errorf("short: %+v", s)
	}
	// A minute and a stall of four seconds: the stall is in the maximum.
	stalled := false
	s = recorded(t, 70*time.Second, func(at float64) float64 {
		if at > 30 && !stalled {
			stalled = true
			return 4000
		}
		return noisy(2)
	})
	if s.Latency == nil || s.MaxMs < 3996 || s.MaxMs > 4004 || s.NotSteady != "" {
		t.Errorf("stalled: max %v, %q", s.Latency, s.NotSteady)
	}
}

// TestBursts: quick flushes, and a pause whenever an allowance is used up, are no steady disk.
func TestBursts(t *testing.T) {
	n := 0
	throttled := func(float64) float64 {
		n++
		if n%40 == 0 {
			return 90
		}
		return 0.25
	}
	s := recorded(t, 5*time.Second, throttled)
	if s.Latency == nil || !strings.Contains(s.NotSteady, "flushes of 90 ms on average") {
		t.Errorf("%+v, %q", s.Latency, s.NotSteady)
	}
	rep := Report{Steps: []StepResult{s}, Facts: map[string]string{"filesystem": "ext4"}}
	rep.conclude()
	if rep.Headline != nil || rep.Compare != nil {
		t.Errorf("the median between two pauses is the headline: %v", *rep.Headline)
	}
	n = 0
	s = recorded(t, 5*time.Second, func(float64) float64 { // a journal's commit now and then
		n++
		if n%1000 == 0 {
			return 20
		}
		return 0.25
	})
	if s.NotSteady != "" {
		t.Errorf("rare pauses: %q", s.NotSteady)
	}
	rep = Report{Steps: []StepResult{s}, Facts: rep.Facts}
	rep.conclude()
	if rep.Headline == nil || *rep.Headline != s.P50Ms || len(rep.Compare) != 2 {
		t.Errorf("a steady disk has no headline: %+v", rep)
	}
}

// TestLongStep: an hour of quick flushes takes no more memory than a minute.
func TestLongStep(t *testing.T) {
	rec := newRecorder()
	took := 150 * time.Microsecond
	for at := took; at < time.Hour; at += took * 20 { // the memory is that of the windows, not of the flushes
		if err := rec.record(at, took+at%1000*100); err != nil {
			t.Fatal(err)
		}
	}
	buckets := 0
	for _, w := range rec.wins {
		buckets += len(w.seen)
	}
	if len(rec.wins) > mostWins || len(rec.wins) < mostWins/2 || buckets > 100*mostWins {
		t.Errorf("%d windows, %d buckets", len(rec.wins), buckets)
	}
	if s, err := rec.result(walStep); err != nil || s.NotSteady != "" || s.P50Ms < 0.15 || s.P50Ms > 0.26 {
		t.Errorf("%+v (%v)", s, err)
	}
}

// TestLyingSetups: a mount that keeps flushes from the disk is no clean bill.
func TestLyingSetups(t *testing.T) {
	steps := []StepResult{{Step: walStep, Count: 9, Latency: &Latency{P50Ms: 0.4}}}
	for _, c := range []struct{ options, cache, want string }{
		{"rw,relatime", "write back", Unproven},
		{"rw,relatime,nobarrier", "write back", Suspicious},
		{"rw,barrier=0,data=ordered", NA, Suspicious},
		{"rw,nobarrier", "write through", Unproven},
	} {
		if v := judge(steps, map[string]string{"filesystem": "ext4", "mount_options": c.options, "write_cache": c.cache}); v.Word != c.want {
			t.Errorf("%s, %s: %s", c.options, c.cache, v.Word)
		}
	}
}

func TestHistogramIsInMicroseconds(t *testing.T) {
	s := recorded(t, time.Second, func(float64) float64 { return 2.5 })
	h, err := hdrhistogram.Decode([]byte(s.Histogram))
	if err != nil {
		t.Fatal(err)
	}
	if p := h.ValueAtQuantile(50); p < 2495 || p > 2505 || h.TotalCount() != s.Count {
		t.Errorf("p50 %d µs of 2,500, %d of %d counted", p, h.TotalCount(), s.Count)
	}
	if math.Abs(s.P50Ms-2.5) > 0.005 || math.Abs(s.MeanMs-2.5) > 0.005 {
		t.Errorf("%+v", s.Latency)
	}
	if err := newRecorder().record(0, 48*time.Hour); err == nil {
		t.Error("a latency beyond the histogram is clamped")
	}
}
