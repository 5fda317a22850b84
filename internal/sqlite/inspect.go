package sqlite

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

// This file tells a primary's own file from a copy that was put in its place.

// Reasons why a file is not the newest state.
var (
	errStale   = errors.New("stale copy")
	errUndated = errors.New("copy of unknown age")
	errForeign = errors.New("another file is at the path")
)

const rollbackHint = "To go back to a backup, stop every host, put it in place, and run `holdfast sqlite replicate` once with --force and --exec true."

// inspect fills in what the file says about itself. It may checkpoint the file.
func (d *database) inspect(ctx context.Context, e *evidence) error {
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
	e.marker, err = db.Marker()
	e.empty = db.Empty()
	e.wal, _ = db.WAL() // a file without a WAL proves nothing
	e.sealed = content == dbfile.Sealed
	if e.sealed {
		e.wal = e.wal.BeforeSeal()
	}
	e.locked = db.Writer().Open
	e.backup = header.Copied && e.wal.Frames == 0
	e.overwritten = e.ownEpoch() && d.wasOverwritten()
	return err
}

// checkWAL refuses a file that its WAL does not belong to. If that is only in doubt, it keeps the
// epoch from resuming. It must precede any checkpoint, which would merge the two.
func (d *database) checkWAL(e evidence) error {
	if !e.ownEpoch() || fileSize(d.Path+"-wal") == 0 {
		return nil
	}
	header, _ := dbfile.ReadHeader(d.Path)
	foreign := classified{refuse("%s was replaced by a stale copy, which %[1]s-wal would corrupt: move the -wal and -shm files away, or open the database once with sqlite3 if they were copied together", d.Path), errForeign}
	file, err := dbfile.CheckpointedMarker(d.Path) // fails on a half-done checkpoint, which the WAL repairs
	if header.Rollback || err == nil && file.Revision < e.beat.Checkpoint {
		return foreign
	}
	// A copy from just before the last checkpoint has the right revision, but lacks commits that have left the WAL.
	if !d.changedAfterStaging(e.current.Number) || dbfile.FullyCheckpointed(d.Path) {
		return nil
	}
	withWAL, _ := dbfile.PeekMarker(d.Path) // fails on a corrupt file
	older := file.Revision < max(withWAL.Revision, e.beat.Revision)
	if !older && dbfile.InUse(d.Path) { // another program has written since a checkpoint
		return nil
	}
	if older && header.Copied && file.Epoch == e.current.Number { // a primary that began as a backup has an earlier epoch there
		return foreign
	}
	d.Log.Warn("the file changed after the last upload, so it needs a new snapshot", "path", d.Path)
	if err := d.dir.removeEpoch(e.current.Number); err != nil {
		return fmt.Errorf("remove Litestream's local files: %w", err)
	}
	return nil
}

// changedAfterStaging reports whether the file was written or replaced after Litestream last read a commit.
func (d *database) changedAfterStaging(epoch uint64) bool {
	if _, intact := d.loadStamp(); intact {
		return false
	}
	return isAfter(changeTime(d.Path), d.dir.lastStaged(epoch)) // a copy may bring an old mtime
}

// isAfter reports whether a ctime is later than Litestream's local file, if there is one.
func isAfter(ctime int64, staged ltx.Header) bool {
	return staged.MaxTXID > 0 && ctime/1e6 > staged.Timestamp
}

// recordOverwrite tells the next start that a copy has overwritten the open file.
func (d *database) recordOverwrite() {
	if !d.wasOverwritten() {
		_ = os.WriteFile(d.dir.path(overwrittenFile), nil, 0o600) // the next call retries
	}
}

func (d *database) wasOverwritten() bool { return exists(d.dir.path(overwrittenFile)) }

// adviseOn gives a refusal of requireEqual the next step that fits the verdict. It returns other results unchanged.
func (d *database) adviseOn(v verdict, different error) error {
	switch {
	case !errors.Is(different, ErrRefused):
	case v == undated:
		return classified{refuse("%s is a copy that differs from the replica. The last run did not stop cleanly, so holdfast cannot tell which is newer. "+
			"To continue with this file, run `holdfast sqlite replicate` once with --force and --exec true. If it is a stale copy, move it away to restore the replica", d.shown), errUndated}
	case v == overwritten:
		return refuse("%s was overwritten while in use, so it may be corrupt. Move it and its -wal and -shm files away to restore the replica. "+
			"To go back to a backup instead, put that in their place, and run `holdfast sqlite replicate` once with --force and --exec true", d.shown)
	}
	return different
}
