package provecmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
)

func newLabCleanCmd(env command.Env) *cobra.Command {
	var where string
	cmd := &cobra.Command{
		Use:   "clean",
		Short: "Remove what killed runs left at a place",
		Long: "Remove the processes, mounts, disks and rented servers of runs that were killed.\n" +
			"Run folders are not touched.",
		Example: "  holdfast lab clean\n  holdfast lab clean --place hetzner\n  holdfast lab clean --place hosts.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			study, err := atPlace(&config.Study{}, where)
			if err != nil {
				return err
			}
			flags, err := placeFlags(cmd, study, nil)
			if err != nil {
				return err
			}
			provider, err := newProvider(env, study, flags, command.NewProgress(env.Stderr).Step)
			if err != nil {
				return err
			}
			removed, err := provider.Clean(cmd.Context())
			for _, r := range removed {
				fmt.Fprintln(env.Stdout, r)
			}
			if err == nil && len(removed) == 0 {
				fmt.Fprintln(env.Stdout, "nothing to clean")
			}
			return command.InfraError(err)
		},
	}
	cmd.Flags().StringVar(&where, "place", "local", "a `place`, or a study or place file that describes one")
	addPlaceFlags(cmd)
	return cmd
}
