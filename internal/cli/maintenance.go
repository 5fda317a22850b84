//go:build linux

package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/maintenance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
)

// withRolling adds --rolling to the restart command.
func withRolling(env Env, cmd *cobra.Command) *cobra.Command {
	var rolling, yes bool
	r := maintenance.RollingRestart{Progress: env.Stdout}
	cmd.Long += "\n\nWith --rolling, restart the standbys one at a time and then switch over. This applies pending settings\n" +
		"and PostgreSQL minor upgrades. It stops at the first member that does not come back, and is safe to interrupt.\n" +
		"If you have edited node.yaml, run `holdfast config reload` on each host first.\n" +
		"If the switchover would empty unlogged tables or lose logical slots, the command names them first, and needs confirmation."
	cmd.Example += "\n  holdfast restart --rolling"
	f := cmd.Flags()
	f.BoolVar(&rolling, "rolling", false, "restart every member, one at a time")
	f.BoolVar(&r.PendingOnly, "pending", false, "with --rolling: only members with a pending restart")
	f.StringVar(&r.Only, "only", "", "with --rolling: only this `node`")
	f.DurationVar(&r.Timeout, "timeout", 2*time.Minute, "with --rolling: how long to wait for each member")
	f.BoolVar(&yes, "yes", false, "do not ask for confirmation")
	restartPrimary := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		switch {
		case !rolling && (r.PendingOnly || f.Changed("timeout")):
			return errors.New("--pending and --timeout need --rolling")
		case !rolling && r.Only != "":
			return errors.New("--only needs --rolling")
		case !rolling:
			return restartPrimary(cmd, args)
		case r.Timeout < time.Second:
			return errors.New("--timeout must be at least 1s")
		}
		agent := finder{config: f.Lookup("config").Value.String()}
		if r.Agent.Socket, err = agent.where(env); err != nil {
			return err
		}
		var declined error
		r.BeforeSwitchover = func(ctx context.Context, s api.Status) error {
			declined = confirmSwitchover(ctx, env, r.Agent, s, "", yes)
			return declined
		}
		if err = r.Run(cmd.Context()); errors.Is(err, context.Canceled) || declined != nil {
			return err
		}
		return adminError(err)
	}
	return cmd
}

func newNodeStopCmd(env Env) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "stop --config FILE",
		Short: "Switch over, then stop the agent and Postgres on this host",
		Long: "Prepare this host for a shutdown. A primary switches over first if a standby can be promoted.\n" +
			"The node rejoins when its agent starts again. The systemd unit runs this command when the host\n" +
			"reboots or powers off; with another supervisor, call it from your shutdown script.",
		Example: "  holdfast node stop --config /etc/holdfast/orders/node.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o, err := stopOptions(cmd.Context(), env, file, maintenance.ConfigInForce(cmd.Context(), cmp.Or(file, env.Getenv("HOLDFAST_CONFIG"))))
			if err != nil {
				return err
			}
			roster, _ := membership.Load(o.Config) // usable after an error
			unannounced := len(roster.Members()) > 1 && !agentRuns(cmd.Context(), o.Config) && maintenance.PostgresRuns(o.Config)
			if err := maintenance.StopNode(cmd.Context(), o, env.Stdout); err != nil {
				return infraError(err)
			}
			if unannounced {
				fmt.Fprintln(env.Stdout, "Warning: no agent runs, so the other members take this for a failure, and writes may pause. Next time, start the agent first.")
			}
			_, err = fmt.Fprintf(env.Stdout, "Node %s is stopped.\n", o.Config.Node)
			return err
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "path to node.yaml (default: $HOLDFAST_CONFIG)")
	return cmd
}
