// Package diskusage measures a node's file systems and forecasts when they will be full.
// This file is pure; monitor.go does the I/O.
package diskusage

import (
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

const (
	day = 24 * time.Hour

	bucket     = 10 * time.Minute
	window     = 3 * day
	minSamples = 4

	reserve   = 128 << 20 // a primary needs this much, so "full" comes that much earlier
	lowShare  = 0.15
	alarmDays = 14
	// maxExtrapolation limits an alarm to this multiple of the observed time, so that a new
	// cluster's initial load is not taken for a trend. In the first day it limits the forecast too.
	maxExtrapolation = 12
	maxDays          = 3650
	alarmSlack       = 1.1 // widens the limits of an active alarm, so that it does not flap
)

// sample summarizes one bucket. WAL is kept apart because it rises and falls with checkpoints.
type sample struct {
	Unix int64 `json:"time"`
	Used int64 `json:"used"` // the minimum without WAL, which hides temporary files
	WAL  int64 `json:"wal"`  // the maximum
}

// history is ordered by time.
type history []sample

// add records a measurement, and drops samples that are too old or, after a clock change, too new.
func (h history) add(now time.Time, used, wal int64) history {
	s := sample{now.Truncate(bucket).Unix(), used - wal, wal}
	h = slices.DeleteFunc(h, func(o sample) bool { return o.Unix > s.Unix || o.Unix <= s.Unix-int64(window.Seconds()) })
	if n := len(h) - 1; n >= 0 && h[n].Unix == s.Unix {
		h[n].Used, h[n].WAL = min(h[n].Used, s.Used), max(h[n].WAL, s.WAL)
		return h
	}
	return append(h, s)
}

// trend is what a history predicts. The zero value means too little history.
type trend struct {
	growth  float64 // bytes a day
	days    float64 // the observed time
	peakWAL int64   // of the last day
}

// trend uses the Theil-Sen estimator, the median slope between all pairs of samples, which
// outliers do not move.
func (h history) trend() (t trend) {
	if len(h) < minSamples {
		return t
	}
	daysBetween := func(a, b sample) float64 { return float64(b.Unix-a.Unix) / day.Seconds() }
	last := h[len(h)-1]
	slopes := make([]float64, 0, len(h)*len(h)/2)
	for i, a := range h {
		if daysBetween(a, last) <= 1 {
			t.peakWAL = max(t.peakWAL, a.WAL)
		}
		for _, b := range h[i+1:] {
			slopes = append(slopes, float64(b.Used-a.Used)/daysBetween(a, b))
		}
	}
	slices.Sort(slopes)
	t.growth, t.days = slopes[(len(slopes)-1)/2], daysBetween(h[0], last)
	return t
}

// forecast completes v. It leaves space for WAL, which is now wal bytes, to return to its peak.
func (t trend) forecast(v api.Volume, wal int64) api.Volume {
	if t.days == 0 {
		return v
	}
	days := float64(max(0, v.Free-reserve-max(0, t.peakWAL-wal))) / t.growth
	fills := t.growth > 0 && days <= maxDays
	if fills && t.days < 1 && days > alarmSlack*maxExtrapolation*t.days {
		return v
	}
	v.Growth = &t.growth
	if fills {
		v.DaysUntilFull = &days
	}
	return v
}

// warning returns the alarm text for v, or "".
func (t trend) warning(v api.Volume, active bool) string {
	slack := 1.0
	if active {
		slack = alarmSlack
	}
	text := fmt.Sprintf("the disk of %s is %.0f%% full (%d MB free)", v.Path, v.UsedPercent(), v.Free>>20)
	switch {
	case v.DaysUntilFull != nil && *v.DaysUntilFull < slack*min(alarmDays, maxExtrapolation*t.days):
		return fmt.Sprintf("%s and will fill up in %.1f days", text, *v.DaysUntilFull)
	case float64(v.Free-reserve) < slack*lowShare*float64(v.Size):
		return text
	}
	return ""
}
