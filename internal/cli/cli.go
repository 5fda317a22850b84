// Package cli is the command line: one file per command. Only this package
// reads flags, environment and config files.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/mattn/go-isatty"
	"github.com/spf13/cobra"
)

// Env is what a command may know of the process it runs in.
type Env struct {
	Args    []string
	Stdin   io.Reader
	Stdout  io.Writer
	Stderr  io.Writer
	Getenv  func(string) string
	Version string
	Root    bool // effective uid 0
}

// Run runs one command line and returns its exit code. A cancelled ctx means
// that the user interrupted: commands clean up, then return.
func Run(ctx context.Context, env Env) int {
	root := newRoot(env)
	args, err := resolveCommand(root, env.Args)
	root.SetArgs(args)
	root.SetIn(env.Stdin)
	root.SetOut(env.Stdout)
	root.SetErr(env.Stderr)
	if err == nil {
		err = root.ExecuteContext(ctx)
	}
	if err == nil {
		return exitOK
	}
	code := exitCode(err)
	if ctx.Err() != nil && code != exitBroken {
		code = exitInterrupted
	}
	if !errors.Is(err, errSilent) {
		fmt.Fprintf(env.Stderr, "holdfast: %v\n", err)
	}
	return code
}

// errSilent ends a command whose output has already said everything.
var errSilent = errors.New("already reported")

func newRoot(env Env) *cobra.Command {
	root := &cobra.Command{
		Use:           "holdfast",
		Short:         "Measure, run and prove Postgres on local disks",
		Long:          rootHelp,
		Example:       rootExample,
		Version:       env.Version,
		SilenceUsage:  true,
		SilenceErrors: true,
		Args:          knownCommand,
		RunE:          func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	root.AddCommand(
		newLabCmd(env), newLabDemoCmd(env),
		newVersionCmd(env), newReferenceCmd(env),
		newSimdiskCmd(env),
		newLabHostCmd(env), newLabAgentCmd(env),
		newMeasureCmd(env), newLabRoundTripCmd(env),
		newDiagnoseCmd(env), newCheckCmd(env), newAdviseCmd(env),
		newBackupCmd(env), newRestoreCmd(env), newBranchCmd(env),
		newLabDriverCmd(env), newLabRunnerCmd(env),
		newSQLiteCmd(env),
		newWALRestoreCmd(env), newNodeGuardCmd(env), newNodeBackupCmd(env),
		newNodeCmd(env), newClusterCmd(env), newStatusCmd(env),
		newDSNCmd(env), newConfigCmd(env), newCertCmd(env),
		newImportCmd(env), newUpgradeCmd(env), newPagesCmd(env), newDiskCmd(env), newNotifyCmd(env), newProxyCmd(env),
	)
	root.AddCommand(adminCmds(env)...)
	root.SetFlagErrorFunc(flagError)
	root.SetHelpFunc(printHelp)
	applyConventions(root)
	groupByJob(root)
	return root
}

// isTerminal reports whether stream is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && isatty.IsTerminal(f.Fd())
}
