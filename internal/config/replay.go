package config

import (
	"fmt"
	"time"
)

// Replay limits how long a promotion may wait for WAL replay.
type Replay struct {
	MaxDelay        string `yaml:"max_delay,omitempty"`        // beyond it, failover is not ready; default 30s
	ThrottleCommits bool   `yaml:"throttle_commits,omitempty"` // the primary slows commits to stay within MaxDelay
}

// Limit returns MaxDelay, or 0 for the default. It cannot fail for a parsed file.
func (r Replay) Limit() (time.Duration, error) {
	if r.MaxDelay == "" {
		return 0, nil
	}
	d, err := ParseDuration(r.MaxDelay)
	if err != nil || d < 100*time.Millisecond || d > 24*time.Hour {
		return 0, at("replay.max_delay", fmt.Errorf("invalid duration %q; use 100ms to 24h", clip(r.MaxDelay)))
	}
	return d, nil
}
