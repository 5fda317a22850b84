package cli

import (
	"github.com/spf13/cobra"
)

func newClusterCmd(env Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cluster",
		Short:   "Create a cluster, or try one on this machine",
		Example: "  holdfast cluster demo\n  holdfast cluster init orders --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newClusterInitCmd(env), newClusterDemoCmd(env))
	return cmd
}
