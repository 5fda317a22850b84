//go:build linux

package sqlitecmd

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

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
