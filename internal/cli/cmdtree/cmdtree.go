// Package cmdtree builds the holdfast command from groups of commands, and runs it. It gives all
// commands the same help layout and usage errors, suggests commands, and renders the reference.
package cmdtree

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Run runs env.Args and returns the exit code. A cancelled ctx means that the user interrupted:
// commands clean up, then return.
func Run(ctx context.Context, env command.Env, root *cobra.Command) int {
	args, err := ResolveCommand(root, env.Args)
	root.SetArgs(args)
	root.SetIn(env.Stdin)
	root.SetOut(env.Stdout)
	root.SetErr(env.Stderr)
	if err == nil {
		err = root.ExecuteContext(ctx)
	}
	if err == nil {
		return command.ExitOK
	}
	code := command.ExitCode(err)
	if ctx.Err() != nil && code != command.ExitBroken {
		code = command.ExitInterrupted
	}
	if !errors.Is(err, command.ErrSilent) {
		fmt.Fprintf(env.Stderr, "holdfast: %v\n", err)
	}
	return code
}

// Group is a section of `holdfast --help`.
type Group struct {
	ID, Title string
	Commands  []*cobra.Command
}

// New returns the root command. It adds a last group for help, completion and version.
func New(env command.Env, groups ...Group) *cobra.Command {
	root := &cobra.Command{
		Use:           "holdfast",
		Short:         "Measure, run and prove Postgres on local disks",
		Long:          rootHelp,
		Example:       rootExample,
		Version:       env.Version,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	other := Group{ID: "other", Title: "Other commands:", Commands: []*cobra.Command{newVersionCmd(env), newReferenceCmd(env)}}
	for _, group := range append(groups, other) {
		root.AddGroup(&cobra.Group{ID: group.ID, Title: group.Title})
		for _, cmd := range group.Commands {
			cmd.GroupID = group.ID
			root.AddCommand(cmd)
		}
	}
	root.SetHelpCommandGroupID(other.ID)
	root.SetCompletionCommandGroupID(other.ID)
	root.SetFlagErrorFunc(flagError)
	root.SetHelpFunc(printHelp)
	applyConventions(root)
	return root
}

const rootHelp = `holdfast runs PostgreSQL on fast local disks, with quorum replication, automatic failover and
continuous backups. It replicates SQLite to a bucket, with standbys and failover.
It also measures what your storage costs each commit, and tests what a setup loses in a power cut.`

const rootExample = `  holdfast demo                                 # compare setups and cut their power
  holdfast measure disk /var/lib/postgresql     # measure fsync latency
  holdfast cluster init orders --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3 --archive s3://backups/pg`

func newVersionCmd(env command.Env) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "version",
		Short:   "Print the version",
		Example: "  holdfast version --json",
		RunE: func(*cobra.Command, []string) error {
			if asJSON {
				return json.NewEncoder(env.Stdout).Encode(map[string]string{
					"version": env.Version, "go": runtime.Version(), "platform": runtime.GOOS + "/" + runtime.GOARCH,
				})
			}
			_, err := fmt.Fprintf(env.Stdout, "holdfast %s (%s, %s/%s)\n", env.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
			return err
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}
