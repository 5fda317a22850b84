//go:build linux

package datacmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
)

// newWALRestoreCmd is what a standby's restore_command runs. Its exit code 1 tells
// Postgres that the file is not to be had; more than 125 would end the server.
func newWALRestoreCmd(env command.Env) *cobra.Command {
	var runDir, stateDir string
	cmd := &cobra.Command{
		Use:    "wal-restore FILE TARGET",
		Short:  "Restore a saved WAL file that belongs to the cluster's timeline history",
		Hidden: true,
		Args:   command.WantArgs(2, 2),
		RunE: func(_ *cobra.Command, args []string) error {
			err := localwal.Restore(runDir, stateDir, args[0], args[1])
			if err == nil {
				return nil
			}
			if err != localwal.ErrNotRestored { //nolint:errorlint // the bare one: Postgres asks all the time
				fmt.Fprintf(env.Stderr, "holdfast: restore %s: %v\n", args[0], err)
			}
			return command.ErrSilent
		},
	}
	cmd.Flags().StringVar(&runDir, "run-dir", "", "agent runtime directory")
	cmd.Flags().StringVar(&stateDir, "state-dir", "", "agent state directory")
	for _, name := range []string{"run-dir", "state-dir"} {
		if err := cmd.MarkFlagRequired(name); err != nil {
			panic(err) // the flag is defined above
		}
	}
	return cmd
}
