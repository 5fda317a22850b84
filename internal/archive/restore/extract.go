package restore

import (
	"context"
	"io/fs"
	"os"
	"strings"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/extract"
)

// claim takes the directories that the restore fills, and checks their space.
func (j *job) claim(ctx context.Context) error {
	if j.Delta {
		return j.blameBackup(j.claimExisting(ctx))
	}
	if err := j.claimDir(ctx, 0, j.Dir); err != nil {
		return err
	}
	j.data = j.dirs[0].Root
	if err := j.claimTablespaces(ctx); err != nil || len(j.dirs) > 1 || j.omit != nil { // tablespaces may be on other disks
		return err
	}
	return j.checkSpace(j.backup.Size + 3*int64(j.backup.SegmentSize))
}

// extract puts the base backup into the claimed directories.
func (j *job) extract(ctx context.Context) error {
	if j.Delta {
		return j.blameBackup(j.extractDelta(ctx))
	}
	return j.blameBackup(extract.IntoEmpty(ctx, j.extraction(), j.install.ChownFile))
}

// blameBackup marks damage as the backup's, so that an earlier one can be offered.
func (j *job) blameBackup(err error) error {
	if archive.IsDamage(err) {
		return &BackupError{Backup: j.backup.ID, Err: err}
	}
	return err
}

func (j *job) extraction() extract.Options {
	roots := map[uint32]*os.Root{}
	for oid, d := range j.dirs {
		roots[oid] = d.Root
	}
	return extract.Options{Archive: j.archive, Backup: j.backup, Roots: roots, Jobs: j.jobs(), Progress: j.Progress, Omit: j.omit}
}

// completeDirs adds what no backup holds, and gives everything to PostgreSQL's user.
func (j *job) completeDirs(context.Context) error {
	for _, dir := range []string{"pg_wal/archive_status", "pg_tblspc"} {
		if err := j.data.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}
	for _, t := range j.result.Tablespaces {
		if err := j.linkTablespace(t); err != nil {
			return err
		}
	}
	for _, d := range j.dirs {
		err := d.walk(func(name string, e fs.DirEntry) error {
			j.hasUnlogged = j.hasUnlogged || strings.HasSuffix(name, "_init")
			if e.Type().IsRegular() && !j.Delta { // it was created with that owner
				return nil
			}
			return j.install.Chown(d.Root, name)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
