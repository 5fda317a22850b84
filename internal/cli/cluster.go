package cli

import (
	"github.com/spf13/cobra"
)

func newClusterCmd(env Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cluster",
		Short:   "Create, deploy, resize, stop, start, roll back or recover a cluster",
		Example: "  holdfast cluster demo\n  holdfast cluster init orders --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3 --archive s3://backups/pg",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newClusterInitCmd(env), newClusterDeployCmd(env), newClusterDemoCmd(env), newClusterJoinCmd(env), newClusterRollbackCmd(env))
	for _, build := range []func(Env) *cobra.Command{newClusterLeaveCmd, newClusterSetCmd, newClusterStopCmd, newClusterStartCmd, newClusterRecoverCmd} {
		cmd.AddCommand(withStatusJSON(env, build))
	}
	return cmd
}
