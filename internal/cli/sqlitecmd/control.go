//go:build linux

package sqlitecmd

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/sqlite"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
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
		Example: `  holdfast sqlite reload storage/`,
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

func newSQLiteSyncCmd(env command.Env) *cobra.Command {
	var timeout time.Duration
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "sync DB",
		Short: "Wait until every earlier commit would survive the loss of this host",
		Long: `Upload the commits of the running primary at once, read them back, and check that no other host has taken over.
Run it after a commit and before you confirm that commit to anybody. An application can call POST /sync on --listen instead.

The exit code is 0 only if every earlier commit is safe. It is 4 if this host is not the primary, and 2 after the timeout.
A failure does not undo the commits: they may still reach the bucket.`,
		Example: `  sqlite3 storage/app.db "INSERT INTO payments VALUES (17, 4200)" && holdfast sqlite sync storage/`,
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if timeout <= 0 || timeout > sqlite.MaxSyncTimeout {
				return errors.New("--timeout must be more than 0 and at most 1h")
			}
			s, err := sqlite.Sync(cmd.Context(), args[0], timeout)
			if err != nil {
				return sqliteError(err)
			}
			return command.PrintResult(env, asJSON, s, func(w io.Writer, s sqlite.Synced) {
				fmt.Fprintf(w, "Every earlier commit is safe in the bucket (epoch %d, transaction %d), after %.2f s.\n", s.Epoch, s.TXID, s.Seconds)
			})
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", sqlite.DefaultSyncTimeout, "fail after this time")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// UnsealResult is the JSON of `sqlite unseal`.
type UnsealResult struct {
	Files []localfile.Unsealed `json:"files"`
}

func newSQLiteUnsealCmd(env command.Env) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "unseal DB",
		Short: "Make a sealed database writable",
		Long: `holdfast seals every file but the primary's, so that SQLite refuses to write to it: "attempt to write a readonly database".
Unseal a copy of a standby, or the files of a stopped host before you downgrade or uninstall holdfast.
"run", "replicate" and "promote" need no such step. A sealed file of a running host is refused with code 4.

What you write to a host's unsealed file is replicated only if that host resumes as the primary.`,
		Example: `  holdfast sqlite unseal copy.db
  holdfast sqlite unseal storage/`,
		Args: command.WantArgs(1, 1),
		RunE: func(_ *cobra.Command, args []string) error {
			files, err := localfile.Unseal(args[0])
			if err != nil {
				return sqliteError(err)
			}
			return command.PrintResult(env, asJSON, UnsealResult{files}, printUnsealed)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printUnsealed(w io.Writer, r UnsealResult) {
	for _, file := range r.Files {
		if file.WasSealed {
			fmt.Fprintf(w, "Unsealed %s. Connections that have read it must reconnect before they can write.\n", termtext.Clean(file.Path))
		} else {
			fmt.Fprintf(w, "%s is not sealed.\n", termtext.Clean(file.Path))
		}
	}
}
