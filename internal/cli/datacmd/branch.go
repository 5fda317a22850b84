package datacmd

import (
	"cmp"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

// branchFlags are shared by the subcommands of `branch`.
type branchFlags struct {
	env    command.Env
	dir    string
	asJSON bool
}

func (f *branchFlags) store() branch.Store {
	fallback := "/var/lib/holdfast-branches"
	if !f.env.Root {
		fallback = filepath.Join(cmp.Or(f.env.Getenv("XDG_DATA_HOME"), filepath.Join(f.env.Getenv("HOME"), ".local/share")), "holdfast/branches")
	}
	return branch.Store(cmp.Or(f.dir, f.env.Getenv("HOLDFAST_BRANCHES"), fallback))
}

func newBranchCmd(env command.Env) *cobra.Command {
	f := &branchFlags{env: env}
	cmd := &cobra.Command{
		Use:   "branch",
		Short: "Run writable copies of a database from its archive",
		Long: `A branch is a full copy of the database that runs on another port of this host.
It never writes to the archive, and its subscriptions and scheduled jobs are off.

Branches live in --dir, $HOLDFAST_BRANCHES, /var/lib/holdfast-branches for root,
or ~/.local/share/holdfast/branches.`,
		Example: "  holdfast branch create trial --from s3://backups/pg/shop\n  holdfast branch drop trial",
	}
	cmd.PersistentFlags().StringVar(&f.dir, "dir", "", "`directory` that holds the branches")
	for _, sub := range []*cobra.Command{f.createCmd(), f.listCmd(), f.startCmd()} {
		sub.Flags().BoolVar(&f.asJSON, "json", false, "print JSON")
		cmd.AddCommand(sub)
	}
	cmd.AddCommand(f.dropCmd())
	return cmd
}

func (f *branchFlags) createCmd() *cobra.Command {
	var from archiveflags.Location
	var recovery archiveflags.Recovery
	var port uint16
	cmd := &cobra.Command{
		Use:     "create NAME",
		Short:   "Restore a copy of the database and start it",
		Example: `  holdfast branch create before-drop --from s3://backups/pg/shop --to-time "10 minutes ago"`,
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o := recovery.Options
			a, err := from.OpenCurrent(cmd.Context(), o)
			if err != nil {
				return err
			}
			announceTarget(f.env, a, o.Target)
			if o.BinDir == "" {
				o.BinDir = from.BinDir(cmd.Context())
			}
			var done func()
			o.Progress, done = archiveflags.Progress(f.env)
			b, err := f.store().Create(cmd.Context(), a, args[0], int(port), o)
			done()
			if err != nil {
				return archiveflags.WithExitCode(err)
			}
			if err := command.PrintResult(f.env, f.asJSON, b, printBranch); err != nil {
				return err
			}
			// A branch is how people read the commits of a history that their cluster has left.
			accepted := append(slices.Clip(recovery.Accept), string(restore.OtherHistory))
			return archiveflags.RefuseLosses(b.Losses, accepted, "Branch "+b.Name+" is kept until you drop it.")
		},
	}
	from.Register(cmd, f.env)
	recovery.Register(cmd, f.env)
	recovery.RegisterTarget(cmd)
	recovery.RegisterAcceptLoss(cmd)
	cmd.Flags().Uint16Var(&port, "port", 0, "`port` on 127.0.0.1 (default: the first free one from 5500)")
	return cmd
}

func printBranch(w io.Writer, b branch.Branch) {
	fmt.Fprintf(w, "Branch %s is running on 127.0.0.1:%d. Roles have the same passwords as in the source.\n", b.Name, b.Port)
	printRestoreWarnings(w, b.Result)
	fmt.Fprintf(w, "Last commit from the source: %s\n\nConnect as the superuser:\n  psql %s\n", lastCommitText(b.Result), shellword.Join(b.DSN))
}

func (f *branchFlags) listCmd() *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the branches on this host",
		Example: "  holdfast branch list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := f.store().List(cmd.Context())
			if err != nil {
				return archiveflags.WithExitCode(err)
			}
			return command.PrintResult(f.env, f.asJSON, all, func(w io.Writer, all []branch.Branch) {
				if len(all) == 0 {
					fmt.Fprintf(w, "No branches in %s. Create one with `holdfast branch create`.\n", f.store())
					return
				}
				table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
				fmt.Fprintln(table, "NAME\tSTATE\tPORT\tLAST SOURCE COMMIT\tSOURCE")
				for _, b := range all {
					fmt.Fprintf(table, "%s\t%s\t%d\t%s\t%s\n", b.Name, b.State, b.Port, lastCommitText(b.Result), b.Source)
				}
				_ = table.Flush()
			})
		},
	}
}

func (f *branchFlags) startCmd() *cobra.Command {
	return &cobra.Command{
		Use:     "start NAME",
		Short:   "Start a stopped branch, as after a reboot",
		Example: "  holdfast branch start trial",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := f.store().Start(cmd.Context(), args[0])
			if err != nil {
				return archiveflags.WithExitCode(err)
			}
			return command.PrintResult(f.env, f.asJSON, b, printBranch)
		},
	}
}

func (f *branchFlags) dropCmd() *cobra.Command {
	return &cobra.Command{
		Use:     "drop NAME",
		Short:   "Stop a branch and delete its data",
		Example: "  holdfast branch drop trial",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			err := f.store().Drop(cmd.Context(), args[0])
			if err == nil {
				fmt.Fprintf(f.env.Stdout, "Dropped branch %s.\n", args[0])
			}
			return archiveflags.WithExitCode(err)
		},
	}
}
