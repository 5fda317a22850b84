//go:build linux

package datacmd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/node/undojob"
	"github.com/holdfast-db/holdfast/internal/postgres/undo"
)

type undoCommand struct {
	localnode.UndoFlags
	env      command.Env
	request  undo.Request
	recovery archiveflags.Recovery
	out      string
}

func newUndoCmd(env command.Env) *cobra.Command {
	u := &undoCommand{env: env}
	q := &u.request
	cmd := &cobra.Command{
		Use:   "undo XID",
		Short: "Take back one transaction, and keep everything since",
		Long: "Take back the rows that a transaction deleted, updated, inserted or truncated, and the tables and columns that it dropped. " +
			"`holdfast changes` finds the transaction, and prints this command for it or for a series.\n\n" +
			"The command compares copies from the archive, shows what it would change, and asks. It then applies one ordinary transaction, " +
			"while the application keeps writing. It never overwrites a later change.",
		Example: "  holdfast undo 7421\n  holdfast undo 7421 --table orders --out undo.sql\n  holdfast undo 7421..7899 --database shop --deletes-from public.orders",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if q.XID, q.LastXID, err = undo.ParseXIDs(args[0]); err != nil {
				return err
			}
			if err := q.Check(); err != nil {
				return err
			}
			return u.run(cmd.Context())
		},
	}
	u.Register(cmd)
	u.recovery.RegisterAcceptLoss(cmd)
	flags := cmd.Flags()
	flags.StringArrayVar(&q.Tables, "table", nil, "undo only the changes to this `table`; repeatable")
	flags.StringArrayVar(&q.ExcludeTables, "exclude-table", nil, "leave this `table` as it is, such as an audit log; repeatable")
	flags.StringArrayVar(&q.ExcludeColumns, "exclude-column", nil, "keep the updates of this `column`, such as updated_at; repeatable")
	flags.BoolVar(&q.SkipConflicts, "skip-conflicts", false, "leave out the rows that are in conflict, and undo the rest")
	flags.BoolVar(&q.Partial, "partial", false, "go on although a part cannot be undone, such as a new column")
	flags.StringVar(&u.out, "out", "", "write the SQL to a new `file` for review, and change nothing")
	flags.StringVar(&q.Database, "database", "", "for a series: the `database` that it changed")
	flags.StringVar(&q.DeletesFrom, "deletes-from", "", "for a series: take the transactions that deleted from this `table`")
	flags.StringVar(&q.UpdatesOf, "updates-of", "", "for a series: take the transactions that updated this `table` alike")
	flags.StringArrayVar(&q.Columns, "column", nil, "with --updates-of: take the updates that changed this `column`; repeatable")
	return cmd
}

func (u *undoCommand) run(ctx context.Context) error {
	progress, done := archiveflags.Progress(u.env)
	order := undojob.Order{Undo: &u.request, AcceptLoss: u.recovery.Accept, Review: u.out != ""}
	job, err := u.NewJob(u.env, &order, progress)
	if err != nil {
		return err
	}
	defer job.Close()
	prepared, err := u.prepare(ctx, job, order)
	done()
	if err != nil {
		return err
	}
	plan := *prepared.Undo
	obstacle := command.WithCode(command.ExitRefused, plan.Obstacle(u.request))
	switch {
	case u.out != "":
		return u.print(plan, planText(plan)+"\nNothing was changed. The SQL is in "+u.out+".\n", nil)
	case obstacle != nil, !plan.Changes():
		return u.print(plan, planText(plan), obstacle)
	case u.DryRun:
		return u.print(plan, planText(plan)+"\nNothing was changed, because of --dry-run.\n", nil)
	}
	if err := u.Confirm(ctx, u.env, planText(plan)); err != nil {
		return err
	}
	applied, err := job.Apply(ctx)
	done()
	switch {
	case err == nil:
		return u.print(*applied.Undo, outcomeText(*applied.Undo), nil)
	case applied.Undo != nil && applied.Undo.ConflictCount() > plan.ConflictCount():
		return u.print(*applied.Undo, conflictsText(*applied.Undo), localnode.UndoError(err))
	}
	return localnode.UndoError(err)
}

// prepare leaves no file for review after a failure.
func (u *undoCommand) prepare(ctx context.Context, job *undojob.Job, order undojob.Order) (undojob.Plan, error) {
	if u.out == "" {
		plan, err := job.Prepare(ctx, order)
		return plan, localnode.UndoError(err)
	}
	file, err := os.OpenFile(u.out, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return undojob.Plan{}, command.WithCode(command.ExitRefused, fmt.Errorf("%s exists: choose another file with --out", u.out))
	} else if err != nil {
		return undojob.Plan{}, fmt.Errorf("--out: %w", err)
	}
	job.Review = file
	plan, err := job.Prepare(ctx, order)
	if err = errors.Join(err, file.Close()); err != nil {
		_ = os.Remove(u.out)
	}
	return plan, localnode.UndoError(err)
}

func (u *undoCommand) print(plan undo.Plan, text string, failure error) error {
	if err := command.PrintJSONOrText(u.env.Stdout, u.AsJSON, plan, text); err != nil {
		return err
	}
	return failure
}
