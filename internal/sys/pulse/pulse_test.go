package pulse

import (
	"testing"
	"time"
)

const every = 100 * time.Millisecond

func at(ms float64) time.Time {
	return time.Unix(1_700_000_000, 0).Add(time.Duration(ms * float64(time.Millisecond)))
}

func TestNext(t *testing.T) {
	for now, want := range map[float64]float64{0: 100, 1: 99, 60: 40, 75: 25, 76: 124, 99.999: 100.001} {
		if got := Next(at(now), every); got != time.Duration(want*float64(time.Millisecond)) {
			t.Errorf("at %v ms: %s, want %v ms", now, got, want)
		}
	}
}
