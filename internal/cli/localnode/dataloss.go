//go:build linux

package localnode

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// switchoverCostWithin is enough to read some thousand databases.
const switchoverCostWithin = 30 * time.Second

// ConfirmSwitchover names the unlogged tables and logical slots that a switchover to target would
// lose. It asks on a terminal, and refuses a script.
func ConfirmSwitchover(ctx context.Context, env command.Env, agent admin.Client, s api.Status, target string, yes bool) error {
	ctx, cancel := context.WithTimeout(ctx, switchoverCostWithin)
	defer cancel()
	text := agent.SwitchoverCost(ctx, s, target)
	if text == "" {
		return nil
	}
	if !yes && command.IsTerminal(env.Stdin) {
		return command.Confirm(env, false, text)
	}
	fmt.Fprintln(env.Stderr, text)
	if !yes {
		return command.WithCode(command.ExitRefused, errors.New("no switchover was made: add --yes to accept that loss"))
	}
	return nil
}

// AllowUnreplayedFlag adds the consent that a forced failover and a recovery share.
func AllowUnreplayedFlag(cmd *cobra.Command, allow *bool) {
	cmd.Flags().BoolVar(allow, strings.TrimPrefix(cluster.AllowUnreplayedFlag, "--"), false,
		"go on if the archive cannot be read or replayed, and give up the commits that only it has")
}

// SubscriptionGaps returns a line about the subscriptions of a primary that may have lost commits, or "".
func SubscriptionGaps(ctx context.Context, agent admin.Client, s api.Status) string {
	r, _ := agent.OnMember(ctx, s.Primary, api.OpSubscriptions) // the notification mentions them in any case
	if len(r.Subscriptions) == 0 {
		return ""
	}
	return "\nWarning: these subscriptions go on without the changes that were lost: " + strings.Join(r.Subscriptions, ", ") + ". Copy their tables again."
}
