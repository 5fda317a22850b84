//go:build linux

package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// switchoverCostWithin is enough to read some thousand databases.
const switchoverCostWithin = 30 * time.Second

// confirmSwitchover names the unlogged tables and logical slots that a switchover to target would
// lose. It asks on a terminal, and refuses a script.
func confirmSwitchover(ctx context.Context, env Env, agent admin.Client, s api.Status, target string, yes bool) error {
	ctx, cancel := context.WithTimeout(ctx, switchoverCostWithin)
	defer cancel()
	text := agent.SwitchoverCost(ctx, s, target)
	if text == "" {
		return nil
	}
	if !yes && isTerminal(env.Stdin) {
		return confirm(env, false, text)
	}
	fmt.Fprintln(env.Stderr, text)
	if !yes {
		return withCode(exitRefused, errors.New("no switchover was made: add --yes to accept that loss"))
	}
	return nil
}
