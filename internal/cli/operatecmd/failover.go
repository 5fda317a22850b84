//go:build linux

package operatecmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// replayWithin is how long a forced failover may go without progress while it replays the archive.
// The agent gives up on the archive sooner.
const replayWithin = 90 * time.Second

func newFailoverCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var allow, allowUnreplayed, yes bool
	cmd := &cobra.Command{
		Use: "failover --allow-data-loss [NODE]", Short: "Force a failover that may lose acknowledged writes",
		Long: "Promote a standby when too few synchronous standbys are left for a safe automatic failover. The command\n" +
			"shows what may be lost and asks for confirmation. For a planned change, use `holdfast switchover`.\n\n" +
			"The standby first replays the WAL that the archive has beyond its own. The command refuses if the\n" +
			"archive cannot be read, or has commits that the standby cannot replay.",
		Example: "  holdfast failover --allow-data-loss", Args: command.WantArgs(0, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !allow {
				return errors.New("safe failovers are automatic. Use `holdfast switchover` for a planned change, or --allow-data-loss to force a failover")
			}
			c := cluster.Command{Kind: cluster.FailoverAllowDataLoss, AllowUnreplayed: allowUnreplayed}
			s, err := resolveTarget(cmd.Context(), env, &f, &c, args)
			if err != nil {
				return err
			}
			r, err := f.Command(cmd.Context(), env, c)
			if err != nil {
				return err
			}
			if err := command.Confirm(env, yes, failoverCost(s, r.Text)); err != nil {
				return err
			}
			c.Confirm = r.Announcement
			if s, err = resolveTarget(cmd.Context(), env, &f, &c, args); err != nil { // the status may have changed during the prompt
				return err
			}
			agent, err := f.Client(env)
			if err != nil {
				return err
			}
			patience := switchWithin
			if c.ReplaysArchive() {
				patience = replayWithin
			}
			if s, err = agent.ForceFailover(cmd.Context(), c, s, patience); err != nil {
				return localnode.WithExitCode(err)
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), patience)
			defer cancel()
			_, err = fmt.Fprintf(env.Stdout, "Failed over to %s (epoch %d).%s\n", s.Primary, s.Epoch, localnode.SubscriptionGaps(ctx, agent, s))
			return err
		},
	}
	cmd.ValidArgsFunction = localnode.CompleteNodes(env, &f)
	f.Register(cmd)
	cmd.Flags().BoolVar(&allow, "allow-data-loss", false, "accept that acknowledged writes may be lost")
	localnode.AllowUnreplayedFlag(cmd, &allowUnreplayed)
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}

// failoverCost returns the agent's description of the possible data loss. It adds a warning first
// if the primary is unreachable or still accepts writes.
func failoverCost(s api.Status, announced string) string {
	if text := unseenPrimary(s); text != "" {
		return text + "\n" + announced
	}
	if !s.Open {
		return announced
	}
	return fmt.Sprintf("Primary %s is accepting writes. Use `holdfast switchover` to replace it without data loss.\n%s", s.Primary, announced)
}
