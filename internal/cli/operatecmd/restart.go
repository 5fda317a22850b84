//go:build linux

package operatecmd

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/maintenance"
)

// withRolling adds --rolling to the restart command.
func withRolling(env command.Env, cmd *cobra.Command) *cobra.Command {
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
		agent := localnode.Agent{Config: f.Lookup("config").Value.String()}
		if r.Agent.Socket, err = agent.Socket(env); err != nil {
			return err
		}
		var declined error
		r.BeforeSwitchover = func(ctx context.Context, s api.Status) error {
			declined = localnode.ConfirmSwitchover(ctx, env, r.Agent, s, "", yes)
			return declined
		}
		if err = r.Run(cmd.Context()); errors.Is(err, context.Canceled) || declined != nil {
			return err
		}
		return localnode.WithExitCode(err)
	}
	return cmd
}
