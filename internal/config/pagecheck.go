package config

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// PageCheck configures the search for damaged pages.
type PageCheck struct {
	Every string `yaml:"every,omitempty"` // from the end of one check to the start of the next, or off
	Rate  string `yaml:"rate,omitempty"`  // bytes read per second
}

// PageCheckPolicy is the parsed PageCheck.
type PageCheckPolicy struct {
	Every time.Duration // 0: never
	Rate  int64
}

// Policy returns the schedule and the rate. It cannot fail for a parsed file.
func (c PageCheck) Policy() (p PageCheckPolicy, err error) {
	if p.Rate, err = ParsePageRate(cmp.Or(c.Rate, "16MB")); err != nil {
		return p, at("page_check.rate", err)
	}
	if on, err := parseBool(c.Every); c.Every != "" && err == nil && !on {
		return p, nil
	}
	if p.Every, err = ParseDuration(cmp.Or(c.Every, "24h")); err != nil || p.Every < time.Second || p.Every > 365*24*time.Hour {
		return p, at("page_check.every", fmt.Errorf("invalid duration %q; use 1s to 365d, or off", clip(c.Every)))
	}
	return p, nil
}

// ParsePageRate reads the bytes per second of a page check.
func ParsePageRate(text string) (int64, error) {
	n, err := ParseBytes(strings.TrimSuffix(text, "/s"))
	if err != nil || n < 1e6 {
		return 0, fmt.Errorf("invalid rate %q; use 1MB or more, in bytes per second", clip(text))
	}
	return n, nil
}

func (c PageCheck) validate() error {
	_, err := c.Policy()
	return err
}
