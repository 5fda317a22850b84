package basebackup

import (
	"context"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

const labelFile = "backup_label"

// read passes the listed files to visit, ends the backup, and adds the two files that make it
// recoverable. A backup into an archive and one for a repair both read a server this way.
func (s *session) read(ctx context.Context, r *datafiles.Reader, l *datafiles.Listing, visit func(datafiles.Piece) error) error {
	r.Dir, r.Checksums = s.dir, s.checksums == "on"
	readControl := s.dir.ReadControl
	if mutation.BackupCopiesControlFileFirst.Active() {
		f, contents, err := readControl()
		readControl = func() (*datafiles.File, []byte, error) { return f, contents, err }
	}
	if err := s.whileHeld(ctx, func(ctx context.Context) error { return r.Read(ctx, l.Files, visit) }); err != nil {
		return err
	}
	// Recovery from a standby's backup takes its end from this file, so it must be newer than every page.
	control, contents, err := readControl()
	if err != nil {
		return err
	}
	if err := s.stop(ctx); err != nil {
		return err
	}
	if s.remaining, err = s.catalog(ctx); err != nil {
		return err
	}
	if err := s.checkComplete(l); err != nil {
		return err
	}
	if err := visit(r.Whole(datafiles.NewFile(labelFile, []byte(s.label)), []byte(s.label))); err != nil {
		return err
	}
	return visit(r.Whole(control, contents))
}

// checkBadPages fails unless replay of the backup's WAL replaces each page that failed its checksum.
// A page's own LSN proves nothing, because it may be damaged too. archived may be nil.
func (s *session) checkBadPages(ctx context.Context, bad []datafiles.BadPage, archived archivedWAL) error {
	if len(bad) == 0 || mutation.BackupExcusesEveryBadPage.Active() {
		return nil
	}
	replaced := &xlog.Changes{OnlyReplaced: true}
	for _, b := range bad {
		replaced.Watch(b.File.Relation, b.Block()+1)
	}
	if err := s.scanOwnWAL(ctx, archived, replaced.Add); err != nil {
		return fmt.Errorf("%w (and the WAL does not show whether it was being written: %w)", bad[0].Err(), err)
	}
	for _, b := range bad {
		if b.File.Fork != datafiles.MainFork || replaced.Next(b.File.Relation, b.Block()) != b.Block() {
			return b.Err()
		}
	}
	return nil
}
