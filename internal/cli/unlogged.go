//go:build linux

package cli

import (
	"context"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// confirmUnlogged names the unlogged tables that a switchover would empty. It asks on a
// terminal, and warns a script on standard error.
func confirmUnlogged(ctx context.Context, env Env, agent admin.Client, s api.Status, yes bool) error {
	switch text, sure := agent.UnloggedWarning(ctx, s); {
	case text == "":
	case sure && !yes && isTerminal(env.Stdin):
		return confirm(env, false, text)
	default:
		fmt.Fprintln(env.Stderr, text)
	}
	return nil
}
