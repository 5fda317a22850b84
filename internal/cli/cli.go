// Package cli is the command line: one file per command. Only this package
// reads flags, environment and config files.
package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
)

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

const rootHelp = `holdfast runs PostgreSQL on fast local disks, with quorum replication, automatic failover and
continuous backups. It replicates SQLite to a bucket, with standbys and failover.
It also measures what your storage costs each commit, and tests what a setup loses in a power cut.`

const rootExample = `  holdfast demo                                 # compare setups and cut their power
  holdfast measure disk /var/lib/postgresql     # measure fsync latency
  holdfast cluster init orders --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3 --archive s3://backups/pg`

// jobs groups the top-level commands in --help. A command that is not listed
// here belongs to the group "run".
var jobs = []struct {
	id, title string
	commands  []string
}{
	{"measure", "Measure and choose a setup:", []string{"measure", "diagnose", "advise", "check"}},
	{"setup", "Set up a cluster and connect to it:", []string{"cluster", "node", "config", "cert", "notify", "proxy", "dsn"}},
	{"run", "Operate a cluster:", nil},
	{"data", "Back up, restore and move data:", []string{"backup", "restore", "branch", "import", "upgrade"}},
	{"sqlite", "Run SQLite:", []string{"sqlite"}},
	{"prove", "Prove what survives a failure:", []string{"demo", "lab", "simdisk"}},
	{"other", "Other commands:", []string{"version"}},
}

func groupByJob(root *cobra.Command) {
	for _, cmd := range root.Commands() {
		cmd.GroupID = "run"
	}
	for _, job := range jobs {
		root.AddGroup(&cobra.Group{ID: job.id, Title: job.title})
		for _, cmd := range root.Commands() {
			if slices.Contains(job.commands, cmd.Name()) {
				cmd.GroupID = job.id
			}
		}
	}
	root.SetHelpCommandGroupID("other")
	root.SetCompletionCommandGroupID("other")
}
