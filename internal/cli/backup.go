package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

func newBackupCmd(env Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "backup",
		Short:   "Create, list, verify and prune backups",
		Example: "  holdfast backup list --from s3://backups/pg/shop\n  holdfast backup verify --from s3://backups/pg/shop",
		Args:    knownCommand,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newBackupCreateCmd(env), newBackupListCmd(env), newBackupVerifyCmd(env), newBackupPruneCmd(env), newBackupPinCmd(env), newBackupCopyCmd(env))
	return cmd
}

// backupListing is the JSON of `backup list`.
type backupListing struct {
	Archive string `json:"archive"`
	archive.Identity
	Timeline    xlog.Timeline   `json:"timeline"`
	EndLSN      xlog.LSN        `json:"end_lsn"`
	NeedsBackup bool            `json:"needs_backup"`
	Ranges      []archive.Range `json:"ranges"`
	Gaps        []archive.Gap   `json:"gaps"`
	Lost        []archive.Tip   `json:"lost_commits,omitempty"`
	Backups     []listedBackup  `json:"backups"`
}

type listedBackup struct {
	archive.Backup
	Restorable bool `json:"restorable"`
	OnTimeline bool `json:"on_timeline"`
}

func newBackupListCmd(env Env) *cobra.Command {
	var from archiveFlags
	var timeline xlog.Timeline
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List the backups and the time ranges that can be restored",
		Example: "  holdfast backup list --from s3://backups/pg/shop",
		Args:    wantArgs(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			a, c, err := from.load(cmd.Context(), timeline)
			if err != nil {
				return err
			}
			l := backupListing{
				Archive: a.URL(), Identity: c.WAL.Identity, Timeline: c.Timeline(), EndLSN: c.WAL.End, NeedsBackup: c.NeedsBackup(),
				Ranges: c.Ranges(), Gaps: append([]archive.Gap{}, c.Gaps()...), Lost: c.Lost, Backups: []listedBackup{},
			}
			for _, b := range c.Backups {
				l.Backups = append(l.Backups, listedBackup{b, c.Restorable(b), c.OnTimeline(b)})
			}
			return printResult(env, asJSON, l, printBackups)
		},
	}
	from.register(cmd, env)
	timelineFlag(cmd, &timeline)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printBackups(w io.Writer, l backupListing) {
	for _, r := range l.Ranges {
		fmt.Fprintln(w, "Restorable:", r.Format(time.Local))
	}
	for _, g := range l.Gaps {
		fmt.Fprintf(w, "Gap from LSN %s to %s: %v\n", g.Start, g.End, g.Damage())
	}
	for _, t := range l.Lost {
		fmt.Fprintf(w, "Timeline %d has commits, up to %s, that the cluster has lost. Add --timeline %[1]d to see them.\n", t.Timeline, t.Reach())
	}
	if l.NeedsBackup {
		fmt.Fprintln(w, "The newest backup does not lead to the latest commit, or there is none. Take one with `holdfast backup create`.")
	}
	if len(l.Backups) == 0 {
		return
	}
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

// checkCopyDestination refuses a place that would not outlast the source or a rebuild.
func checkCopyDestination(dst, src string) error {
	if strings.HasPrefix(withoutLinks(dst)+"/", withoutLinks(src)+"/") {
		return fmt.Errorf("%s is the source, or inside it", dst)
	}
	dir, local := strings.CutPrefix(withoutLinks(dst), "file://")
	for ; local && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "global", "pg_control")); err == nil {
			return fmt.Errorf("%s is inside the Postgres data directory %s, which a rebuild would replace", dst, dir)
		}
	}
	return nil
}

// withoutLinks resolves the symbolic links in the part of a file:// URL that exists.
func withoutLinks(url string) string {
	path, local := strings.CutPrefix(url, "file://")
	for dir := path; local && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if resolved, err := filepath.EvalSymlinks(dir); err == nil {
			return "file://" + resolved + path[len(dir):]
		}
	}
	return url
}

func newBackupCopyCmd(env Env) *cobra.Command {
	var from, to archiveFlags
	var wait time.Duration
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "copy --to URL/CLUSTER",
		Short:   "Copy an archive to another bucket",
		Long:    "Copy the backups and WAL that the destination lacks. The cluster can keep running.\nRun it again to update the copy. Backups deleted from the source stay in the copy.",
		Example: "  holdfast backup copy --from s3://backups/pg/shop --to file:///mnt/offsite/shop",
		Args:    wantArgs(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if to.options.URL == "" {
				return errors.New("name the destination with --to URL/CLUSTER")
			}
			src, srcErr := from.open(cmd.Context())
			dst, err := to.open(cmd.Context())
			if err = cmp.Or(srcErr, err); err != nil {
				return err
			}
			if err := checkCopyDestination(dst.URL(), src.URL()); err != nil {
				return fmt.Errorf("%w: name another place with --to", err)
			}
			// Once the source has answered, a missing directory would count as an outage.
			if _, err := dst.ReadIdentity(cmd.Context()); errors.Is(err, bucket.ErrNoBucket) {
				return archiveError(err)
			}
			show, done := archiveProgress(env)
			copied, err := archive.Copy(show.WaitOutOutages(cmd.Context(), wait), dst, src, show)
			if done(); err != nil {
				return archiveError(err)
			}
			err = printResult(env, asJSON, copied, func(w io.Writer, r archive.CopyResult) {
				fmt.Fprintf(w, "Copied %d objects (%s). %s has the source's WAL up to LSN %s.\n", r.Objects, units.Bytes(r.Bytes), dst.URL(), r.EndLSN)
			})
			if err == nil && len(copied.Corrupt) > 0 {
				err = withCode(exitBroken, fmt.Errorf("%s is corrupt in the source, and so in the copy: run `holdfast backup verify` there, and take a new backup", strings.Join(copied.Corrupt, ", ")))
			}
			return err
		},
	}
	from.register(cmd, env)
	cmd.Flags().StringVar(&to.options.URL, "to", "", "the destination, as `URL/CLUSTER`")
	to.registerAccess(cmd, "to-")
	waitFlag(cmd, &wait)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}
