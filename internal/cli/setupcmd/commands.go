// Package setupcmd has the commands that set up a cluster and connect to it.
package setupcmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
)

// Commands returns the group's top-level commands.
func Commands(env command.Env) []*cobra.Command {
	return []*cobra.Command{
		newClusterCmd(env), newNodeCmd(env), newConfigCmd(env), newCertCmd(env), newNotifyCmd(env), newProxyCmd(env), newDSNCmd(env),
		newNodeGuardCmd(env), newNodeBackupCmd(env), newNodeUndoCmd(env),
	}
}

func newClusterCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cluster",
		Short:   "Create, deploy, resize, stop, start, roll back or recover a cluster",
		Example: "  holdfast cluster demo\n  holdfast cluster init orders --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3 --archive s3://backups/pg",
	}
	cmd.AddCommand(NewClusterInitCmd(env), newClusterDeployCmd(env), newClusterDemoCmd(env), newClusterJoinCmd(env), newClusterRollbackCmd(env))
	for _, build := range []func(command.Env) *cobra.Command{newClusterLeaveCmd, newClusterSetCmd, newClusterStopCmd, newClusterStartCmd, newClusterRecoverCmd} {
		cmd.AddCommand(localnode.WithStatusJSON(env, build))
	}
	return cmd
}
