package localfile

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// This file tells a primary's own file from a copy that was put in its place.

// Reasons why a file is not the newest state.
var (
	ErrStale   = errors.New("stale copy")
	ErrUndated = errors.New("copy of unknown age")
	ErrForeign = errors.New("another file is at the path")
)

// inspect fills in what the file says about itself. It may checkpoint the file.
func (d *File) inspect(ctx context.Context, e *plan.Evidence) error {
	if err := d.checkWAL(*e); err != nil {
		return err
	}
	header, _ := dbfile.ReadHeader(d.Path) // Open explains a file that cannot be read
	content, _ := dbfile.ReadContent(d.Path)
	db, err := dbfile.Open(ctx, d.Path)
	if err != nil {
		return err
	}
	defer db.Close()
	e.Marker, err = db.Marker()
	e.Empty = db.Empty()
	e.WAL, _ = db.WAL() // a file without a WAL proves nothing
	e.Sealed = content == dbfile.Sealed
	if e.Sealed {
		e.WAL = e.WAL.BeforeSeal()
	}
	e.Locked = db.Writer().Open
	e.Backup = header.Copied && e.WAL.Frames == 0
	e.Overwritten = e.OwnEpoch() && d.WasOverwritten()
	return err
}

// checkWAL refuses a file that its WAL does not belong to. If that is only in doubt, it keeps the
// epoch from resuming. It must precede any checkpoint, which would merge the two.
func (d *File) checkWAL(e plan.Evidence) error {
	if !e.OwnEpoch() || layout.FileSize(d.Path+"-wal") == 0 {
		return nil
	}
	header, _ := dbfile.ReadHeader(d.Path)
	foreign := errkind.With(errkind.Refuse("%s was replaced by a stale copy, which %[1]s-wal would corrupt: move the -wal and -shm files away, or open the database once with sqlite3 if they were copied together", d.Path), ErrForeign)
	if d.WasOverwritten() {
		foreign = errkind.With(d.refuseOverwritten(), ErrForeign)
	}
	file, err := dbfile.CheckpointedMarker(d.Path) // fails on a half-done checkpoint, which the WAL repairs
	if header.Rollback || err == nil && file.Revision < e.Beat.Checkpoint {
		return foreign
	}
	// A copy from just before the last checkpoint has the right revision, but lacks commits that have left the WAL.
	if !d.changedAfterStaging(e.Current.Number) || dbfile.FullyCheckpointed(d.Path) {
		return nil
	}
	withWAL, _ := dbfile.PeekMarker(d.Path) // fails on a corrupt file
	older := file.Revision < max(withWAL.Revision, e.Beat.Revision)
	if !older && dbfile.InUse(d.Path) { // another program has written since a checkpoint
		return nil
	}
	if older && header.Copied && file.Epoch == e.Current.Number { // a primary that began as a backup has an earlier epoch there
		return foreign
	}
	d.Log.Warn("the file changed after the last upload, so it needs a new snapshot", "path", d.Path)
	if err := d.Dir.RemoveEpoch(e.Current.Number); err != nil {
		return fmt.Errorf("remove Litestream's local files: %w", err)
	}
	return nil
}

// changedAfterStaging reports whether the file was written or replaced after Litestream last read a commit.
func (d *File) changedAfterStaging(epoch uint64) bool {
	if _, intact := d.LoadStamp(); intact {
		return false
	}
	return isAfter(changeTime(d.Path), d.Dir.LastStaged(epoch)) // a copy may bring an old mtime
}

// isAfter reports whether a ctime is later than Litestream's local file, if there is one.
func isAfter(ctime int64, staged ltx.Header) bool {
	return staged.MaxTXID > 0 && ctime/1e6 > staged.Timestamp
}

// RecordOverwrite tells the next start that a copy has overwritten the open file, or that the checkpoint of a broken WAL may have.
func (d *File) RecordOverwrite() {
	if !d.WasOverwritten() {
		_ = os.WriteFile(d.Dir.Path(statedir.OverwrittenFile), nil, 0o600) // the next call retries
	}
}

func (d *File) WasOverwritten() bool { return fileops.MayExist(d.Dir.Path(statedir.OverwrittenFile)) }

// AdviseOn gives a refusal of RequireEqual the next step that fits the verdict. It returns other results unchanged.
func (d *File) AdviseOn(v plan.Verdict, different error) error {
	switch {
	case !errors.Is(different, errkind.ErrRefused):
	case v == plan.Undated:
		return errkind.With(errkind.Refuse("%s is a copy that differs from the replica. The last run did not stop cleanly, so holdfast cannot tell which is newer. "+
			"To continue with this file, run `holdfast sqlite replicate` once with --force and --exec true. If it is a stale copy, move it away to restore the replica", d.Shown), ErrUndated)
	case v == plan.Overwritten:
		return d.refuseOverwritten()
	}
	return different
}

func (d *File) refuseOverwritten() error {
	return errkind.Refuse("%s was overwritten while in use, or lost its -wal or -shm file, so it may be corrupt. Move it and its -wal and -shm files away to restore the replica. "+
		"To go back to a backup instead, put that in their place, and run `holdfast sqlite replicate` once with --force and --exec true", d.Shown)
}
