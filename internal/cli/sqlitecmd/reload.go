//go:build linux

package sqlitecmd

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/sqlite"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

func newSQLiteReloadCmd(env command.Env) *cobra.Command {
	var pid int
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "reload [DB]",
		Short: "Restart only the application",
		Long: `Stop the application of --exec and start it again, with the same command and environment. The primary stays,
and the restart needs no bucket. "systemctl reload" runs this command. On a standby it does nothing.

It returns when the application has answered --health-url, or has run for a second. Otherwise the exit code is 2.`,
		Example: `  holdfast sqlite reload app.db`,
		Args:    command.WantArgs(0, 1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			var path string
			switch {
			case (len(args) == 0) == (pid == 0):
				return errors.New("name the database, or give --pid: holdfast sqlite reload app.db")
			case pid == 0:
				path = args[0]
			default:
				if path, err = statedir.ManagedBy(pid); err != nil {
					return sqliteError(err)
				}
			}
			r, err := sqlite.Reload(cmd.Context(), path)
			if err != nil {
				return sqliteError(err)
			}
			return command.PrintResult(env, asJSON, r, printReloaded)
		},
	}
	cmd.Flags().IntVar(&pid, "pid", 0, "process `ID` of the running holdfast, in place of DB")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printReloaded(w io.Writer, r sqlite.Reloaded) {
	if r.Restarted {
		fmt.Fprintf(w, "Restarted the application in %.1f s.\n", r.Seconds)
	} else {
		fmt.Fprintln(w, "This host is a standby, so it runs no application. It starts the installed version when it takes over.")
	}
}
