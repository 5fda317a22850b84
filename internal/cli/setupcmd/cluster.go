package setupcmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
)

func newClusterCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cluster",
		Short:   "Create, deploy, resize, stop, start, roll back or recover a cluster",
		Example: "  holdfast cluster demo\n  holdfast cluster init orders --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3 --archive s3://backups/pg",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(NewClusterInitCmd(env), newClusterDeployCmd(env), newClusterDemoCmd(env), newClusterJoinCmd(env), newClusterRollbackCmd(env))
	for _, build := range []func(command.Env) *cobra.Command{newClusterLeaveCmd, newClusterSetCmd, newClusterStopCmd, newClusterStartCmd, newClusterRecoverCmd} {
		cmd.AddCommand(localnode.WithStatusJSON(env, build))
	}
	return cmd
}
