//go:build linux

package operatecmd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/node/undojob"
	"github.com/holdfast-db/holdfast/internal/postgres/dbrestore"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

func newDatabaseRestoreCmd(env command.Env) *cobra.Command {
	var (
		f        localnode.UndoFlags
		recovery archiveflags.Recovery
		q        dbrestore.Request
	)
	cmd := &cobra.Command{
		Use:   "restore NAME",
		Short: "Take one database back to an earlier time",
		Long: "Restore one database from the archive, or bring a dropped one back, after a confirmation. The other databases keep running.\n\n" +
			"The present state stays under another name, closed to applications, until you drop it. " +
			"The database keeps its grants and settings, and its sequences do not go back.",
		Example: "  holdfast database restore shop --to-time \"14:30 UTC\"\n  holdfast database restore shop --before-xid 7421 --as shop_then",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if recovery.Options.Target == (archiveapi.Target{}) {
				return errors.New("name the last good moment with --to-time or --before-xid: `holdfast changes` helps to find it")
			}
			if cmd.Flags().Changed("as") && q.As == "" {
				return errors.New("--as is empty: give the name of the new database")
			}
			q.Name = args[0]
			return restoreDatabase(cmd.Context(), env, &f, undojob.Order{Database: &q, Target: recovery.Options.Target, AcceptLoss: recovery.Accept})
		},
	}
	f.Register(cmd)
	recovery.RegisterTarget(cmd)
	recovery.RegisterAcceptLoss(cmd)
	cmd.Flags().StringVar(&q.As, "as", "", "restore into a new database with this `name`, and leave the present one as it is")
	return cmd
}

func restoreDatabase(ctx context.Context, env command.Env, f *localnode.UndoFlags, order undojob.Order) error {
	progress, done := archiveflags.Progress(env)
	job, err := f.NewJob(env, &order, progress)
	if err != nil {
		return err
	}
	defer job.Close()
	prepared, err := job.Prepare(ctx, order)
	done()
	if err != nil {
		return localnode.UndoError(err)
	}
	question := restoreQuestion(*prepared.Database, order.Target)
	if f.DryRun {
		return command.PrintJSONOrText(env.Stdout, f.AsJSON, prepared.Database, question+"\nNothing was changed, because of --dry-run.\n")
	}
	if err := f.Confirm(ctx, env, question); err != nil {
		return err
	}
	applied, err := job.Apply(ctx)
	done()
	if err != nil {
		return localnode.UndoError(err)
	}
	p := *applied.Database
	for _, text := range p.Warnings[len(prepared.Database.Warnings):] {
		fmt.Fprintf(env.Stderr, "Warning: %s.\n", text)
	}
	text := fmt.Sprintf("Restored the database %s as %s.\n", p.Database, p.Into)
	if p.Into == p.Database {
		text = fmt.Sprintf("Restored the database %s. Empty the application's caches.\n", p.Database)
	}
	if p.KeptAs != "" {
		text += fmt.Sprintf("\nIts former state is in %s, which is closed to applications.\n  Read it: holdfast psql %s\n  Drop it: holdfast database drop %[2]s\n", p.KeptAs, shellword.Join(p.KeptAs))
	}
	return command.PrintJSONOrText(env.Stdout, f.AsJSON, p, text)
}

func restoreQuestion(p dbrestore.Plan, target archiveapi.Target) string {
	text := fmt.Sprintf("This restores the database %s (%s) to %s", p.Database, units.Bytes(p.Bytes), archiveflags.DescribeTarget(target))
	if p.Into != p.Database {
		text += ", as the new database " + p.Into
	}
	text += ".\n"
	if !p.LastCommit.IsZero() {
		text += "The cluster's last commit before that was at " + p.LastCommit.Local().Format(archiveapi.TimeFormat) + ".\n"
	}
	var lines []string
	add := func(title string, names []string) {
		if len(names) > 0 {
			lines = append(lines, title+strings.Join(names, ", ")+".")
		}
	}
	if p.KeptAs != "" {
		lines = append(lines, "Every later commit in "+p.Database+" is given up, until the load has finished. That state is kept as "+p.KeptAs+".",
			"The database's sessions then end on every member.", "Grants on its tables go back too, so rights that were revoked since return.")
	}
	add("These logical slots stay with the kept database, and get no more changes: ", p.Slots)
	add("These subscriptions stay with the kept database, and stop: ", p.Subscriptions)
	add("These unlogged tables will be empty: ", p.UnloggedTables)
	for _, warning := range p.Warnings {
		lines = append(lines, strings.ToUpper(warning[:1])+warning[1:]+".")
	}
	for _, line := range lines {
		text += "  - " + line + "\n"
	}
	return text
}
