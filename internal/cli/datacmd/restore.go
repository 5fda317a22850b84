package datacmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"runtime/debug"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// announceTarget says how the target was understood, before a long wait.
func announceTarget(env command.Env, a *archive.Archive, t archiveapi.Target) {
	fmt.Fprintf(env.Stderr, "Restoring %s to %s\n", a.URL(), archiveflags.DescribeTarget(t))
}

func newRestoreCmd(env command.Env) *cobra.Command {
	var from archiveflags.Location
	var recovery archiveflags.Recovery
	var asJSON, keepJobs bool
	cmd := &cobra.Command{
		Use:   "restore --from URL/CLUSTER --to DIR",
		Short: "Restore a database from its archive, to any point in time",
		Long: `Restore a base backup and replay WAL, by default up to the latest archived commit.
The result is a recovered, stopped data directory that pg_ctl starts. Its subscriptions and
scheduled jobs are off, and the command prints how to turn them on.
If the result is known to lack data, the command keeps it, names the loss, and exits with 4.

The command needs read access to the archive and PostgreSQL of the same major version.
It needs no running cluster and changes none. After any other failure, it removes what it wrote.
With --delta, it overwrites a stopped data directory of that cluster; after a failure, run it again.`,
		Example: `  holdfast restore --from s3://backups/pg/shop --to /srv/restored
  holdfast restore --from file:///backups/shop --to /srv/restored --to-time "10 minutes ago"`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o := recovery.Options
			if o.Dir == "" {
				return errors.New("name a new or empty directory with --to DIR")
			}
			a, err := from.OpenCurrent(cmd.Context(), o)
			if err != nil {
				return err
			}
			announceTarget(env, a, o.Target)
			if o.BinDir == "" {
				o.BinDir = from.BinDir(cmd.Context())
			}
			o.PauseJobs = !keepJobs
			var done func()
			o.Progress, done = archiveflags.Progress(env)
			defer debug.SetGCPercent(debug.SetGCPercent(archive.GCPercent))
			var restored restore.Result
			err = localnode.SpareReserves(cmd.Context(), env, from.ConfigFile(), o.Dir, &o, func(ctx context.Context) (err error) {
				restored, err = restore.Run(ctx, a, o)
				return err
			})
			done()
			if err != nil {
				return archiveflags.WithExitCode(err)
			}
			if err := command.PrintResult(env, asJSON, restored, func(w io.Writer, r restore.Result) { printRestored(w, r, env.Root) }); err != nil {
				return err
			}
			return archiveflags.RefuseLosses(restored.Losses, recovery.Accept, restored.Dir+" is kept, so another run needs --delta.")
		},
	}
	from.Register(cmd, env)
	from.RegisterAsOf(cmd)
	recovery.Register(cmd, env)
	recovery.RegisterTarget(cmd)
	recovery.RegisterAcceptLoss(cmd)
	cmd.Flags().BoolVar(&keepJobs, "keep-jobs", false, "leave subscriptions and scheduled jobs on, for a server that replaces its source")
	cmd.Flags().StringVar(&recovery.Options.Dir, "to", "", "new or empty data `directory`")
	cmd.Flags().BoolVar(&recovery.Options.Delta, "delta", false, "reuse an existing data directory, writing only what differs")
	recovery.Options.Tablespaces = archiveflags.PairsFlag(cmd, "tablespace", "where a tablespace goes, as `NAME=DIR`; repeatable (default: beside the data directory)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printRestored(w io.Writer, r restore.Result, root bool) {
	fmt.Fprintf(w, "Restored %s from backup %s.\nLast commit: %s (LSN %s, new timeline %d)\n", r.Dir, r.Backup, lastCommitText(r), r.EndLSN, r.Timeline)
	if d := r.Delta; d != nil {
		fmt.Fprintf(w, "Wrote %s of the backup's %s, and downloaded %s.\n", units.Bytes(d.Written), units.Bytes(d.Size), units.Bytes(d.Downloaded))
	}
	for _, t := range r.Tablespaces {
		fmt.Fprintf(w, "Tablespace %s is in %s.\n", t.Name, t.Location)
	}
	for _, note := range r.Notes {
		fmt.Fprintln(w, note)
	}
	printRestoreWarnings(w, r)
	command := fmt.Sprintf("%s -D %s -o '-p 5433' start", shellword.Join(filepath.Join(r.BinDir, "pg_ctl")), shellword.Join(r.Dir))
	if root {
		command = "runuser -u " + shellword.Join(r.OSUser) + " -- " + command
	}
	fmt.Fprintf(w, "\nStart it on a free port:\n  %s\n", command)
	if len(r.Resume) > 0 {
		fmt.Fprintln(w, "\nIts subscriptions and scheduled jobs are off. Turn them on only if this server replaces its source:")
	}
	for _, s := range r.Resume {
		where := "In any database"
		if s.Database != "" {
			where = "In database " + s.Database
		}
		if s.NeedsRestart {
			where += ", followed by a restart"
		}
		fmt.Fprintf(w, "  %s: %s\n", termtext.Clean(where), termtext.Clean(s.SQL))
	}
}

func printRestoreWarnings(w io.Writer, r restore.Result) {
	for _, text := range r.Warnings {
		fmt.Fprintln(w, "Warning:", text)
	}
}

func lastCommitText(r restore.Result) string {
	if r.LastCommit.IsZero() {
		return "before the backup"
	}
	return r.LastCommit.Local().Format(archiveapi.TimeFormat)
}
