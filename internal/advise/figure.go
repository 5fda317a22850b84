package advise

import (
	"fmt"
	"math"
	"strconv"
)

// Source says where a figure comes from.
type Source string

// The sources of a figure.
const (
	Measured  Source = "measured"  // in the user's input
	Predicted Source = "predicted" // from the user's input, a setting or an estimate
	Published Source = "published" // on someone else's machines
)

// Figure is a latency, a downtime, or a loss as the time span of the lost commits.
type Figure struct {
	Ms        float64 `json:"ms"`
	LowMs     float64 `json:"low_ms,omitempty"` // with HighMs, the range of a predicted latency
	HighMs    float64 `json:"high_ms,omitempty"`
	Unbounded bool    `json:"unbounded,omitempty"` // Ms is then only a lower bound
	Source    Source  `json:"source"`
	Simulated bool    `json:"simulated,omitempty"`
	Basis     string  `json:"basis"`

	manual bool // a downtime that a person would have had to end, without their response time
}

func predicted(ms float64, basis string) Figure {
	return Figure{Ms: ms, Source: Predicted, Basis: basis}
}

func (f Figure) String() string {
	if f.Unbounded {
		return "no limit"
	}
	if f.HighMs > 0 && f.HighMs < second {
		return fmt.Sprintf("%s–%s ms", twoDigits(f.LowMs+1e-9, math.Floor), twoDigits(f.HighMs, math.Ceil))
	}
	return duration(f.Ms)
}

func twoDigits(ms float64, round func(float64) float64) string {
	if ms < 9.9 {
		return fmt.Sprintf("%.1f", round(10*ms)/10)
	}
	return fmt.Sprintf("%.0f", round(ms))
}

// duration keeps about three significant digits.
func duration(ms float64) string {
	value, unit := ms, "ms"
	switch {
	case ms == 0:
		return "0"
	case ms >= hour:
		value, unit = ms/hour, "h"
	case ms >= 10*minute:
		value, unit = math.Ceil(ms/minute), "min"
	case ms >= 2*minute:
		value, unit = ms/minute, "min"
	case ms >= second:
		value, unit = ms/second, "s"
	case ms < 10:
		return fmt.Sprintf("%.2f ms", ms)
	}
	return number(value) + " " + unit
}

func number(v float64) string {
	if v >= 100 {
		return strconv.FormatFloat(v, 'f', 0, 64)
	}
	return strconv.FormatFloat(v, 'g', 3, 64)
}

// worseThan ranks a downtime that needed a person behind any that did not.
func (f Figure) worseThan(o Figure) bool {
	if f.manual != o.manual {
		return f.manual
	}
	return f.Ms > o.Ms
}
