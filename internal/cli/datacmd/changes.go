package datacmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/postgres/changes"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

func newChangesCmd(env command.Env) *cobra.Command {
	var (
		location archiveflags.Location
		period   archiveflags.Period
		q        changes.Query
		asJSON   bool
	)
	cmd := &cobra.Command{
		Use:   "changes",
		Short: "Find the transaction to undo",
		Long: `List the transactions of a period that dropped, truncated, deleted or updated the most, by table.
Each comes with two commands: one undoes only that transaction, and the other rolls the whole
cluster back to before it. This command reads the archived WAL, and changes nothing. Run it on a
member, whose Postgres names the tables.`,
		Example: "  holdfast changes --since 2h\n  holdfast changes --since \"yesterday 14:00\" --until \"yesterday 15:00\" --table orders",
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if q.From, q.To, err = period.Resolve(time.Now()); err != nil {
				return err
			}
			if q.Limit < 1 || q.Limit > mostChanges {
				return fmt.Errorf("--limit %d: give a number from 1 to %d", q.Limit, mostChanges)
			}
			found, err := findChanges(cmd.Context(), env, &location, q)
			if err != nil {
				return err
			}
			return command.PrintJSONOrText(env.Stdout, asJSON, found, found.text(q))
		},
	}
	location.Register(cmd, env)
	period.Register(cmd, "1h")
	cmd.Flags().StringVar(&q.Table, "table", "", "list only the changes to this `table`")
	cmd.Flags().StringVar(&q.Database, "database", "", "list only the changes in this `database`")
	cmd.Flags().IntVar(&q.Limit, "limit", 5, "list this many `transactions` of each kind")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

const mostChanges = 1000

// foundChanges is the command's JSON.
type foundChanges struct {
	changes.Report
	Searched []archive.Range `json:"searched"`
}

func findChanges(ctx context.Context, env command.Env, location *archiveflags.Location, q changes.Query) (found foundChanges, err error) {
	a, err := location.OpenCurrent(ctx, restore.Options{Wait: archiveflags.NoWait})
	if err != nil {
		return found, err
	}
	catalog, err := a.Load(ctx, 0)
	if err != nil {
		return found, archiveflags.WithExitCode(err)
	}
	conn, namesErr := connectForNames(ctx, location.MemberSocket(a))
	if conn != nil {
		defer conn.Close(ctx) //nolint:errcheck // it has only read
	}
	live := func(database uint32) (c changes.Catalog) {
		if conn != nil {
			var err error
			c, err = changes.ReadCatalog(ctx, conn, database)
			namesErr = errors.Join(namesErr, err)
		}
		return c
	}
	progress, done := archiveflags.Progress(env)
	found.Report, found.Searched, err = restore.FindChanges(ctx, catalog, q, live, progress)
	done()
	switch {
	case err != nil:
		return found, archiveflags.WithExitCode(err)
	case len(found.Searched) == 0:
		return found, command.InfraError(errors.New("no backup leads to that period: `holdfast backup list` shows the times that can be restored"))
	case namesErr != nil && q.Table+q.Database != "":
		return found, command.InfraError(fmt.Errorf("--table and --database need the names of tables: %w", namesErr))
	case namesErr != nil:
		fmt.Fprintf(env.Stderr, "Warning: some tables have only numbers: %v\n", namesErr)
	}
	return found, nil
}

func connectForNames(ctx context.Context, socket string) (*pgx.Conn, error) {
	if socket == "" {
		return nil, errors.New("this host runs no Postgres of that cluster; run the command on a member")
	}
	cfg, err := pgsession.Local(socket, localnode.Superuser, "postgres", pgsession.Superuser(0).With("lock_timeout", "5s"))
	if err != nil {
		return nil, err
	}
	conn, err := pgsession.Open(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("connect to this member's Postgres: %w", err)
	}
	return conn, nil
}

func (f foundChanges) text(q changes.Query) string {
	var b strings.Builder
	var searched []string
	for _, r := range f.Searched {
		searched = append(searched, "from "+r.From.Local().Format(time.DateTime)+" to "+r.To.Local().Format(time.DateTime+" MST"))
	}
	of := fmt.Sprintf("of the %d commits %s", f.Commits, strings.Join(searched, " and "))
	if len(f.Structural)+len(f.Rows)+len(f.Series) == 0 {
		b.WriteString(termtext.Fit("None "+of+" dropped, truncated, deleted or updated anything"+filterText(q)+".", 6))
		if shown := f.Unmatched[:min(len(f.Unmatched), 20)]; len(shown) > 0 {
			b.WriteString(termtext.Fit(fmt.Sprintf("Check the name. Other tables were changed (%d), such as %s.", len(f.Unmatched), strings.Join(shown, ", ")), 12))
		}
	} else {
		b.WriteString(termtext.Fit("The largest changes "+of+filterText(q)+":", 6))
	}
	writeTransactions(&b, "Dropped, truncated or rewritten", f.Structural)
	if f.OmittedStructural > 0 {
		fmt.Fprintf(&b, "\n  There are %d more. Use --limit, --table or a shorter period.\n", f.OmittedStructural)
	}
	writeTransactions(&b, "Deleted or updated", f.Rows)
	writeTransactions(&b, "Deleted or updated in many small transactions", f.Series)
	if f.Searched[0].From.After(q.From) {
		b.WriteString("\nNo backup leads to an earlier time.\n")
	}
	return b.String()
}

func filterText(q changes.Query) (text string) {
	if q.Table != "" {
		text = " in a table named " + q.Table
	}
	if q.Database != "" {
		text += " in the database " + q.Database
	}
	return text
}

func writeTransactions(b *strings.Builder, title string, list []changes.Transaction) {
	const shownChanges = 6
	if len(list) > 0 {
		b.WriteString("\n" + title + "\n")
	}
	for _, t := range list {
		which := fmt.Sprint("transaction ", t.XID)
		if t.Series > 0 {
			which = fmt.Sprintf("a series of %d transactions until %s", t.Series, t.Until.Local().Format(time.TimeOnly))
		}
		fmt.Fprintf(b, "\n  %s, %s\n", t.Time.Local().Format("2006-01-02 15:04:05.000 MST"), which)
		for _, c := range t.Changes[:min(shownChanges, len(t.Changes))] {
			b.WriteString(termtext.Fit("    "+changeText(c), 3))
		}
		if more := len(t.Changes) - shownChanges; more > 0 {
			fmt.Fprintf(b, "    and %d more, which --json lists\n", more)
		}
		if c := t.Changes[0]; c.Action == "" && c.ByOthers > c.Deleted+c.Updated {
			fmt.Fprintf(b, "    Other transactions did that to %d more rows there.\n", c.ByOthers)
		}
		if t.Partial {
			b.WriteString("    It may have begun before this period, and changed more. Try an earlier --since.\n")
		}
		fmt.Fprintf(b, "    %s\n    %s\n", undoText(t), rollbackText(t))
	}
}

// undoText is the command that takes back only t.
func undoText(t changes.Transaction) string {
	switch c := t.Changes[0]; {
	case c.Table == "":
		return shellword.Join("holdfast", "database", "restore", c.Database, "--before-xid", fmt.Sprint(t.XID))
	case t.Series == 0:
		return fmt.Sprint("holdfast undo ", t.XID)
	case c.Deleted > 0:
		return fmt.Sprintf("holdfast undo %d..%d %s", t.XID, t.LastXID, shellword.Join("--database", c.Database, "--deletes-from", c.Table))
	default:
		return fmt.Sprintf("holdfast undo %d..%d %s", t.XID, t.LastXID, shellword.Join("--database", c.Database, "--updates-of", c.Table))
	}
}

// rollbackText stops before t's locks, which would keep its tables from the rollback's preview.
func rollbackText(t changes.Transaction) string {
	if t.Began != 0 && t.Changes[0].Table != "" {
		return "holdfast cluster rollback --to-lsn " + t.Began.String()
	}
	return fmt.Sprint("holdfast cluster rollback --before-xid ", t.XID)
}

func rows(n int64) string {
	if n == 1 {
		return "1 row"
	}
	return fmt.Sprint(n, " rows")
}

func changeText(c changes.Change) string {
	table := c.Table + " in " + c.Database
	switch {
	case c.Table == "":
		return "dropped the database " + c.Database
	case c.Action == changes.DroppedColumn:
		return "dropped the column " + c.Column + " of " + table
	case c.Action == changes.DroppedIndexOrView:
		return "dropped the index or view " + table
	case c.Action != "" && c.EstimatedRows > 0:
		return fmt.Sprintf("%s %s (about %s)", c.Action, table, rows(c.EstimatedRows))
	case c.Action != "":
		return string(c.Action) + " " + table
	case c.Deleted > 0 && c.Updated > 0:
		return fmt.Sprintf("deleted %s and updated %d of %s", rows(c.Deleted), c.Updated, table)
	case c.Deleted > 0:
		return "deleted " + rows(c.Deleted) + " of " + table
	}
	return "updated " + rows(c.Updated) + " of " + table
}
