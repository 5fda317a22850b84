package datacmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

func newBackupPruneCmd(env command.Env) *cobra.Command {
	var from archiveflags.Location
	var keep archive.Retention
	var dryRun, asJSON bool
	var giveUp xlog.Timeline
	cmd := &cobra.Command{
		Use:   "prune",
		Short: "Delete old backups and the WAL that only they need",
		Long: `Delete the backups that neither --keep nor --keep-for needs, and the WAL before the oldest kept backup.
The newest healthy backup, the last verified one, pinned backups and those that they build on always stay.
The WAL after the last verified backup stays for 35 days. The output says what keeps each backup.
Damaged and incremental backups do not count towards --keep.
Without --from, the default is the retention in node.yaml.`,
		Example: "  holdfast backup prune --from s3://backups/pg/shop --keep-for 14d --keep 2 --dry-run",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("keep") && !cmd.Flags().Changed("keep-for") {
				keep = from.Retention()
			}
			if keep.Backups < 0 || keep.Window < 0 || keep == (archive.Retention{}) {
				return errors.New("say what to keep: --keep N for at least one backup, --keep-for 14d, or both")
			}
			a, c, err := from.Load(cmd.Context(), 0)
			if err != nil {
				return err
			}
			if d := from.Divergence(a); d != nil {
				return command.WithCode(command.ExitRefused, fmt.Errorf("%w: prune it from the cluster that writes there", d))
			}
			rest := c
			if giveUp != 0 {
				if rest, err = c.WithoutLost(giveUp); err != nil {
					return err
				}
			}
			if !dryRun {
				if err := from.CheckOwnArchive(cmd.Context(), a, c); err != nil {
					return err
				}
				if err := a.GiveUp(cmd.Context(), c, giveUp); err != nil {
					return archiveflags.WithExitCode(err)
				}
				defer from.Tell(cmd.Context(), a, backup.OpRefresh)
			}
			plan, err := rest.PlanPrune(keep, time.Now())
			if err == nil && !dryRun {
				err = a.Prune(cmd.Context(), plan)
			}
			if err != nil {
				return archiveflags.WithExitCode(err)
			}
			plan.Versioning = bucket.VersioningOf(cmd.Context(), a.Bucket)
			return command.PrintResult(env, asJSON, plan, func(w io.Writer, p archive.PrunePlan) {
				fmt.Fprintf(w, "%s\n  Backups: %s\n  WAL segments: %d\nKept: %s\n", pruneHeadline(p, dryRun),
					cmp.Or(strings.Join(p.Delete, ", "), "none"), p.Segments, cmp.Or(strings.Join(p.Keep, ", "), "none"))
				for _, id := range slices.Sorted(maps.Keys(p.KeptBecause)) {
					fmt.Fprintf(w, "  %s: %s\n", id, p.KeptBecause[id])
				}
			})
		},
	}
	from.Register(cmd, env)
	cmd.Flags().IntVar(&keep.Backups, "keep", 0, "keep at least this `number` of full backups")
	cmd.Flags().Func("keep-for", "keep every point of this `period` restorable, such as 14d", func(text string) (err error) {
		keep.Window, err = config.ParseDuration(text)
		return err
	})
	cmd.Flags().Uint32Var((*uint32)(&giveUp), "give-up-timeline", 0, "stop keeping the lost commits on the timeline with this `number`")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what would be deleted")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// pruneHeadline claims that space is freed only if the bucket is known to keep no versions.
func pruneHeadline(p archive.PrunePlan, dryRun bool) string {
	const rule = "no space is freed until a lifecycle rule expires them: see docs/reference/backups.md#buckets-with-versions"
	deleted, marked, size := "Deleted", "Marked", units.Bytes(p.Bytes)
	if dryRun {
		deleted, marked = "Would delete", "Would mark"
	}
	switch {
	case p.Versioning == bucket.VersioningOff || p.Empty():
		return fmt.Sprintf("%s %s.", deleted, size)
	case p.Versioning == bucket.VersioningOn:
		return fmt.Sprintf("%s %s as deleted. The bucket keeps old versions, so %s", marked, size, rule)
	}
	return fmt.Sprintf("%s %s. If the bucket keeps old versions, which holdfast could not find out, %s", deleted, size, rule)
}

func newBackupPinCmd(env command.Env) *cobra.Command {
	var from archiveflags.Location
	var release bool
	cmd := &cobra.Command{
		Use:     "pin BACKUP",
		Short:   "Exempt a backup from retention",
		Long:    "Keep a backup, those that it builds on, and the WAL that makes them consistent, until the pin is released.",
		Example: "  holdfast backup pin 20260301T020000 --from s3://backups/pg/shop",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			a, err := from.Open(cmd.Context(), restore.Options{Backup: args[0], Wait: archiveflags.NoWait})
			if err != nil {
				return err
			}
			b, err := a.Backup(cmd.Context(), args[0])
			pin, verb := cmp.Or(b.Pin, archive.PinStandalone), "Pinned"
			if release {
				pin, verb = archive.PinNone, "Released"
			}
			if err == nil {
				err = a.SetPin(cmd.Context(), b.ID, pin)
			}
			if err == nil {
				fmt.Fprintf(env.Stdout, "%s backup %s.\n", verb, b.ID)
			}
			return archiveflags.WithExitCode(err)
		},
	}
	from.Register(cmd, env)
	cmd.Flags().BoolVar(&release, "release", false, "remove the pin")
	return cmd
}
