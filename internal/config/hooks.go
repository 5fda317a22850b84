package config

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"time"
)

// Hooks are the user's programs that the agent runs.
type Hooks struct {
	OnRoleChange []string `yaml:"on_role_change"`            // a program and its arguments; no shell
	Timeout      string   `yaml:"timeout" config:"duration"` // default 30s
}

// Limit returns the timeout of one run.
func (h Hooks) Limit() time.Duration {
	d, _ := time.ParseDuration(cmp.Or(h.Timeout, "30s")) // validate refuses the 0 of an error
	return d
}

func (h Hooks) validate() error {
	if len(h.OnRoleChange) > 0 && !filepath.IsAbs(h.OnRoleChange[0]) {
		return at("hooks.on_role_change", errors.New("give the program's absolute path, then its arguments, such as [/usr/local/bin/move-ip, eth0]"))
	}
	if d := h.Limit(); d < 100*time.Millisecond || d > 10*time.Minute {
		return at("hooks.timeout", fmt.Errorf("%s is out of range; use a duration between 100ms and 10m", h.Timeout))
	}
	return nil
}
