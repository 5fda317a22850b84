package datacmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// checkCopy lets an archive's past be copied into its own place, which brings deleted objects back.
func checkCopy(from *archiveflags.Location, dst, src *archive.Archive) error {
	if undeletes := !from.Options.AsOf.IsZero() && dst.URL() == src.URL(); undeletes {
		return nil
	}
	if err := checkCopyDestination(dst.URL(), src.URL()); err != nil {
		return fmt.Errorf("%w: name another place with --to", err)
	}
	return nil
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

func newBackupCopyCmd(env command.Env) *cobra.Command {
	var from, to archiveflags.Location
	var wait time.Duration
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "copy --to URL/CLUSTER",
		Short:   "Copy an archive to another bucket",
		Long:    "Copy the backups and WAL that the destination lacks. The cluster can keep running.\nRun it again to update the copy. Backups deleted from the source stay in the copy.\nAfter a major upgrade, the copy continues beside the destination, as the archive does.\nWith --as-of, the destination may be the source itself, which brings back what was deleted.",
		Example: "  holdfast backup copy --from s3://backups/pg/shop --to file:///mnt/offsite/shop",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if to.Options.URL == "" {
				return errors.New("name the destination with --to URL/CLUSTER")
			}
			src, srcErr := from.OpenNamed(cmd.Context())
			sameAccess := to.Options.Options == bucket.Options{URL: to.Options.URL}
			if srcErr == nil && sameAccess && strings.TrimRight(to.Options.URL, "/") == src.URL() {
				to = from.Present()
			}
			dst, err := to.OpenNamed(cmd.Context())
			if err = cmp.Or(srcErr, err); err != nil {
				return err
			}
			if err := checkCopy(&from, dst, src); err != nil {
				return err
			}
			// Once the source has answered, a missing directory would count as an outage.
			if _, err := dst.ReadIdentity(cmd.Context()); errors.Is(err, bucket.ErrNoBucket) {
				return archiveflags.WithExitCode(err)
			}
			dst, copied, err := copyArchive(cmd.Context(), &from, dst, src, wait)
			if err != nil {
				return err
			}
			c, err := dst.Load(cmd.Context(), 0)
			if err != nil {
				return archiveflags.WithExitCode(err)
			}
			r := copyReport{copied, dst.URL(), append([]archive.Gap{}, c.Gaps()...), c.NeedsBackup(), false}
			if n := len(c.Backups); n > 0 && c.Backups[n-1].Verification != nil {
				r.failedVerification = !c.Backups[n-1].Verification.OK
			}
			return cmp.Or(command.PrintResult(env, asJSON, r, printCopy), r.problem())
		},
	}
	from.Register(cmd, env)
	from.RegisterAsOf(cmd)
	cmd.Flags().StringVar(&to.Options.URL, "to", "", "the destination, as `URL/CLUSTER`")
	to.RegisterAccess(cmd, "to-")
	archiveflags.WaitFlag(cmd, &wait)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// copyArchive follows major upgrades on both sides, and returns the archive that it has written to.
func copyArchive(ctx context.Context, f *archiveflags.Location, dst, src *archive.Archive, wait time.Duration) (_ *archive.Archive, copied archive.CopyResult, err error) {
	if src, err = f.Follow(ctx, src, restore.Options{Wait: wait}); err != nil {
		return nil, copied, err
	}
	if dst, err = f.Follow(ctx, dst, restore.Options{Wait: wait}); err != nil {
		return nil, copied, err
	}
	if err := checkCopy(f, dst, src); err != nil {
		return nil, copied, err
	}
	show, done := archiveflags.Progress(f.Env)
	defer done()
	ctx = show.WaitOutOutages(ctx, wait)
	if f.Old {
		copied, err = archive.Copy(ctx, dst, src, show)
	} else {
		dst, copied, err = archive.CopyAcrossUpgrade(ctx, dst, src, show)
	}
	return dst, copied, archiveflags.WithExitCode(err)
}

// copyReport is the JSON of `backup copy`.
type copyReport struct {
	archive.CopyResult
	Archive     string        `json:"archive"`
	Gaps        []archive.Gap `json:"gaps"`
	NeedsBackup bool          `json:"needs_backup"`

	failedVerification bool // the copy's newest backup
}

func printCopy(w io.Writer, r copyReport) {
	fmt.Fprintf(w, "Copied %d objects (%s).", r.Objects, units.Bytes(r.Bytes))
	if r.problem() == nil {
		fmt.Fprintf(w, " %s has a backup and its WAL up to LSN %s.\nTo prove that it restores, run `holdfast backup verify` on it.", r.Archive, r.EndLSN)
	}
	fmt.Fprintln(w)
	for _, g := range r.Gaps {
		fmt.Fprintf(w, "The copy has a gap from LSN %s to %s, which cannot be restored.\n", g.Start, g.End)
	}
}

func (r copyReport) problem() error {
	switch {
	case len(r.Corrupt) > 0:
		return command.WithCode(command.ExitBroken, fmt.Errorf("%s is corrupt in the source, and was not copied: run `holdfast backup verify` there, take a new backup, and copy again", strings.Join(r.Corrupt, ", ")))
	case r.NeedsBackup && r.failedVerification:
		return command.WithCode(command.ExitBroken, fmt.Errorf("the newest backup in %s failed its last verification: run `holdfast backup verify` on the copy to see whether it is repaired", r.Archive))
	case r.NeedsBackup:
		return command.WithCode(command.ExitBroken, fmt.Errorf("%s has no backup that leads to the latest commit: take one with `holdfast backup create`, and copy again", r.Archive))
	case len(r.Damaged) > 0:
		return command.WithCode(command.ExitBroken, fmt.Errorf("these backups are damaged in the source, and were not copied: %s. See `holdfast backup list` there", strings.Join(r.Damaged, ", ")))
	}
	return nil
}
