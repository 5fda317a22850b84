//go:build linux

package cli

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/lab/place/local"
)

func newLabCleanCmd(env Env) *cobra.Command {
	var workDir string
	cmd := &cobra.Command{
		Use:   "clean",
		Short: "Remove mounts, processes and disks left by killed runs",
		Long: "Remove the mounts, processes and simulated disks of runs that were killed.\n" +
			"Active runs and run folders are not touched.",
		Example: "  holdfast lab clean",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !env.Root {
				return infraError(errors.New("lab clean needs root: run it with sudo"))
			}
			if cmd.Flags().Changed("work-dir") {
				if err := usableDir("--work-dir", workDir); err != nil {
					return err
				}
				var err error
				if workDir, err = filepath.Abs(workDir); err != nil {
					return infraError(err)
				}
			}
			removed, err := local.Clean(cmd.Context(), local.Options{WorkDir: workDir})
			for _, r := range removed {
				fmt.Fprintln(env.Stdout, r)
			}
			if err != nil {
				return infraError(err)
			}
			if len(removed) == 0 {
				fmt.Fprintln(env.Stdout, "nothing to clean")
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&workDir, "work-dir", "", "directory for the simulated disks (default "+local.DefaultWorkDir+")")
	return cmd
}
