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
)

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
		Example: `  sqlite3 app.db "INSERT INTO payments VALUES (17, 4200)" && holdfast sqlite sync app.db`,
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
