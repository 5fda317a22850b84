package config

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	// octalLooking matches integers that YAML 1.1 and YAML 1.2 read differently.
	octalLooking = regexp.MustCompile(`^[-+]?0+[1-7][0-7]+$`)
	sizeSyntax   = regexp.MustCompile(`^\+?(\d*\.?\d+)\s*(?:([kmgt])i?b?|b|bytes?)$`)
	durationTerm = regexp.MustCompile(`^(\d*\.?\d+)\s*([a-zµ]+)\s*`)
)

func parseBool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "true", "yes", "y", "on", "1":
		return true, nil
	case "false", "no", "n", "off", "0":
		return false, nil
	}
	return false, fmt.Errorf("invalid value %q; use true or false", clip(text))
}

// parseNumber reads a finite number in any of YAML's notations.
func parseNumber(text string) (float64, bool) {
	text = strings.ReplaceAll(text, "_", "")
	if f, err := strconv.ParseFloat(text, 64); err == nil {
		return f, !math.IsNaN(f) && !math.IsInf(f, 0)
	}
	n, err := strconv.ParseInt(text, 0, 64)
	return float64(n), err == nil
}

// parseQuantity reads a number. If options name a unit, text may carry a unit
// of its own, and the result is converted to the unit returned.
func parseQuantity(text string, options []string) (n float64, unit string, err error) {
	if n, ok := parseNumber(text); ok {
		return n, "", nil
	}
	for _, unit := range options {
		switch unit {
		case "seconds", "ms":
			d, err := ParseDuration(text)
			return float64(d) / float64(durationUnit(unit)), unit, err
		case "MB":
			size, err := parseSize(text)
			return size / (1 << 20), unit, err
		case "bytes":
			size, err := parseSize(text)
			return size, unit, err
		}
	}
	return 0, "", fmt.Errorf("%q is not a number; use digits without a unit or commas", clip(text))
}

// ParseBytes reads a positive size such as 512MB, 10gb, 10GiB or 1.5G, rounded
// up to whole bytes. All units are powers of 1024, as in PostgreSQL.
func ParseBytes(text string) (int64, error) {
	size, err := parseSize(text)
	if err != nil {
		return 0, err
	}
	if size == 0 || size >= 1<<50 {
		return 0, fmt.Errorf("the size %q is out of range; use more than 0 and less than 1024TB", clip(text))
	}
	return int64(math.Ceil(size)), nil
}

func parseSize(text string) (float64, error) {
	if m := sizeSyntax.FindStringSubmatch(strings.ToLower(strings.TrimSpace(text))); m != nil {
		if n, ok := parseNumber(m[1]); ok {
			return math.Ldexp(n, 10*strings.Index("bkmgt", m[2])), nil
		}
	}
	return 0, fmt.Errorf("invalid size %q; use a number with kB, MB, GB or TB, such as 1.5GB", clip(text))
}

// ParseDuration reads a duration as Go, PostgreSQL or a person writes it:
// 1m30s, 1min, 2 hours, 7d. The unit is required.
func ParseDuration(text string) (time.Duration, error) {
	var total float64
	rest := strings.ToLower(strings.TrimSpace(text))
	for {
		m := durationTerm.FindStringSubmatch(rest)
		if m == nil || durationUnit(m[2]) == 0 {
			return 0, fmt.Errorf("invalid duration %q; use a number with ms, s, min, h or d, such as 1.5s", clip(text))
		}
		n, ok := parseNumber(m[1])
		total += n * float64(durationUnit(m[2]))
		if !ok || total >= math.MaxInt64 {
			return 0, fmt.Errorf("the duration %q is out of range; use a shorter one", clip(text))
		}
		if rest = rest[len(m[0]):]; rest == "" {
			return time.Duration(math.Round(total)), nil
		}
	}
}

// durationUnit returns 0 for an unknown unit.
func durationUnit(name string) time.Duration {
	switch name {
	case "ns":
		return time.Nanosecond
	case "us", "µs":
		return time.Microsecond
	case "ms", "msec", "millisecond", "milliseconds":
		return time.Millisecond
	case "s", "sec", "secs", "second", "seconds":
		return time.Second
	case "m", "min", "mins", "minute", "minutes":
		return time.Minute
	case "h", "hr", "hrs", "hour", "hours":
		return time.Hour
	case "d", "day", "days":
		return 24 * time.Hour
	case "w", "week", "weeks":
		return 7 * 24 * time.Hour
	}
	return 0
}
