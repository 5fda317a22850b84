//go:build linux

package setupcmd

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/instance/hostload"
	"github.com/holdfast-db/holdfast/internal/node/maintenance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/undojob"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// newNodeGuardCmd is the process that outlives an agent to fence its Postgres.
func newNodeGuardCmd(env command.Env) *cobra.Command {
	var file string
	var lowerSessions bool
	cmd := &cobra.Command{
		Use:    "node-guard --config FILE",
		Short:  "Stop the primary's Postgres if its agent stays down",
		Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			priority.Raise(priority.Shared)
			o, err := stopOptions(cmd.Context(), env, file, nil)
			if err != nil {
				return err
			}
			if lowerSessions {
				priority.WakePromptly()
				go hostload.LowerBusySessions(cmd.Context(), o.Config.Postgres.Data)
			}
			return command.InfraError(guard.Run(cmd.Context(), o, env.Stdin))
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "path to node.yaml")
	cmd.Flags().BoolVar(&lowerSessions, "lower-sessions", false, "lower the autogroups of busy backends")
	return cmd
}

// newNodeBackupCmd is the process in which an agent takes or verifies a backup.
func newNodeBackupCmd(env command.Env) *cobra.Command {
	return &cobra.Command{
		Use:    backup.WorkerCommand,
		Short:  "Take or verify a backup for the agent",
		Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return backup.Work(cmd.Context(), env.Stdin, env.Stdout)
		},
	}
}

// newNodeUndoCmd is the process in which an agent undoes a transaction or restores a database.
func newNodeUndoCmd(env command.Env) *cobra.Command {
	return &cobra.Command{
		Use:    undojob.WorkerCommand,
		Short:  "Undo a transaction or restore a database for the agent",
		Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return undojob.Work(cmd.Context(), env.Stdin, env.Stdout)
		},
	}
}

// stopOptions returns what is needed to stop Postgres, without the checks of a start.
// The agent's configuration, if known, counts rather than the file, which may have been edited.
func stopOptions(ctx context.Context, env command.Env, file string, inForce *config.Node) (process.Options, error) {
	c, err := localnode.LoadConfig(env, file)
	c = cmp.Or(inForce, c)
	if err != nil {
		if inForce == nil {
			return process.Options{}, err
		}
		fmt.Fprintf(env.Stderr, "%s has an error, so the agent will not start again with it: see `holdfast config check`. Using the configuration in force.\n", c.File())
		err = nil
	}
	o := process.Options{Config: c, Version: env.Version, Log: slog.New(slog.DiscardHandler)}
	o.Reread = func(context.Context) (*config.Node, error) { return localnode.LoadConfig(env, file) }
	if env.Root {
		o.OSUser = c.Postgres.User
	}
	if self, _ := c.Self(); !self.Witness {
		o.BinDir, err = pgversion.BinDir(ctx, c)
	}
	return o, err
}

func newNodeStopCmd(env command.Env) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "stop --config FILE",
		Short: "Switch over, then stop the agent and Postgres on this host",
		Long: "Prepare this host for a shutdown. A primary switches over first if a standby can be promoted.\n" +
			"The node rejoins when its agent starts again. The systemd unit runs this command when the host\n" +
			"reboots or powers off; with another supervisor, call it from your shutdown script.",
		Example: "  holdfast node stop --config /etc/holdfast/orders/node.yaml",
		RunE: func(cmd *cobra.Command, _ []string) error {
			o, err := stopOptions(cmd.Context(), env, file, maintenance.ConfigInForce(cmd.Context(), cmp.Or(file, env.Getenv("HOLDFAST_CONFIG"))))
			if err != nil {
				return err
			}
			roster, _ := membership.Load(o.Config) // usable after an error
			unannounced := len(roster.Members()) > 1 && !admin.AgentRuns(cmd.Context(), o.Config.Run) && maintenance.PostgresRuns(o.Config)
			if err := maintenance.StopNode(cmd.Context(), o, node.ArchiveAfterStop, env.Stdout); err != nil {
				return command.InfraError(err)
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
