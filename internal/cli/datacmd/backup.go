package datacmd

import (
	"cmp"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

func newBackupCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "backup",
		Short:   "Create, list, verify and prune backups",
		Example: "  holdfast backup list --from s3://backups/pg/shop\n  holdfast backup verify --from s3://backups/pg/shop",
	}
	cmd.AddCommand(newBackupCreateCmd(env), newBackupListCmd(env), newBackupVerifyCmd(env), newBackupPruneCmd(env), newBackupPinCmd(env), newBackupCopyCmd(env))
	return cmd
}

// BackupListing is the JSON of `backup list`.
type BackupListing struct {
	Archive string `json:"archive"`
	archive.Identity
	Timeline    xlog.Timeline      `json:"timeline"`
	EndLSN      xlog.LSN           `json:"end_lsn"`
	NeedsBackup bool               `json:"needs_backup"`
	Ranges      []archive.Range    `json:"ranges"`
	Gaps        []archive.Gap      `json:"gaps"`
	Lost        []archiveapi.Tip   `json:"lost_commits,omitempty"`
	RolledBack  []archive.Rollback `json:"rolled_back,omitempty"`
	Backups     []listedBackup     `json:"backups"`
}

type listedBackup struct {
	archive.Backup
	Restorable bool `json:"restorable"`
	OnTimeline bool `json:"on_timeline"`
}

func newBackupListCmd(env command.Env) *cobra.Command {
	var from archiveflags.Location
	var timeline xlog.Timeline
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List the backups and the time ranges that can be restored",
		Example: "  holdfast backup list --from s3://backups/pg/shop",
		RunE: func(cmd *cobra.Command, _ []string) error {
			a, c, err := from.Load(cmd.Context(), timeline)
			if err != nil {
				return err
			}
			l := BackupListing{
				Archive: a.URL(), Identity: c.WAL.Identity, Timeline: c.Timeline(), EndLSN: c.WAL.End, NeedsBackup: c.NeedsBackup(),
				Ranges: c.Ranges(), Gaps: append([]archive.Gap{}, c.Gaps()...), Lost: c.Lost, RolledBack: c.Undoable(), Backups: []listedBackup{},
			}
			for _, b := range c.Backups {
				l.Backups = append(l.Backups, listedBackup{b, c.Restorable(b), c.OnTimeline(b)})
			}
			return command.PrintResult(env, asJSON, l, printBackups)
		},
	}
	from.Register(cmd, env)
	from.RegisterAsOf(cmd)
	archiveflags.TimelineFlag(cmd, &timeline)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printBackups(w io.Writer, l BackupListing) {
	for _, r := range l.Ranges {
		fmt.Fprintln(w, "Restorable:", r.Format(time.Local))
	}
	for _, g := range l.Gaps {
		fmt.Fprintf(w, "Gap from LSN %s to %s: %v\n", g.Start, g.End, g.Damage())
	}
	for _, t := range l.Lost {
		fmt.Fprintf(w, "Timeline %d has commits, up to %s, that the cluster has lost. Add --timeline %[1]d to see them.\n", t.Timeline, t.Reach())
	}
	for _, r := range l.RolledBack {
		fmt.Fprintf(w, "Timeline %d has commits, up to %s, that a rollback gave up. Add --timeline %[1]d to see them.\n", r.Timeline, r.Reach())
	}
	if l.NeedsBackup {
		fmt.Fprintln(w, "The newest backup does not lead to the latest commit, or there is none. Take one with `holdfast backup create`.")
	}
	if len(l.Backups) == 0 {
		return
	}
	fmt.Fprintln(w, "This listing shows which objects exist. `holdfast backup verify` checks their contents.")
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nBACKUP\tFINISHED\tTIMELINE\tDATABASE\tSTORED\tPARENT\tSTATUS")
	for _, b := range l.Backups {
		finished, size, status := "-", "-", b.status()
		if !b.EndTime.IsZero() {
			finished = b.EndTime.Local().Format(time.DateTime + " MST")
		}
		if b.Size > 0 {
			size = units.Bytes(b.Size)
		}
		if b.Pin != archive.PinNone {
			status += ", pinned"
		}
		fmt.Fprintf(table, "%s\t%s\t%d\t%s\t%s\t%s\t%s\n", b.ID, finished, b.Timeline, size, units.Bytes(b.StoredSize), cmp.Or(b.Parent, "-"), status)
	}
	_ = table.Flush()
}

func (b listedBackup) status() string {
	switch v := b.Verification; {
	case b.Damage != nil:
		return "DAMAGED: " + b.Damage.Key + " is " + b.Damage.Reason
	case !b.OnTimeline:
		return "on another timeline"
	case !b.Restorable:
		return "WAL MISSING"
	case b.Suspect != "" && (v == nil || v.OK):
		return "SUSPECT: " + b.Suspect
	case v == nil:
		return "not verified"
	case v.OK:
		return "verified " + v.Time.Local().Format(time.DateTime)
	default:
		return "FAILED verification " + v.Time.Local().Format(time.DateTime)
	}
}
