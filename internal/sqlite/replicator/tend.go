package replicator

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	tendPeriod = time.Second
	// roomPause is the least time between two attempts to replace the WAL, which a long reader defeats.
	roomPause = 30 * time.Second
)

// errNoRoom means that the disk can hold a snapshot in place of the WAL, but no copy of the WAL beside it.
// A VACUUM writes the whole database to the WAL, and Litestream would copy that WAL to a local file.
var errNoRoom = errors.New("the disk has no room for a copy of the WAL")

// tender looks after a database that has changed. Only keepTending uses it.
type tender struct {
	stream   *stream
	wal      dbfile.WALPosition // at the last call
	revision int64              // likewise

	// Each of these is a TXID, below which Litestream's local files are removed.
	large, all uint64
	next       uint64 // for all, once a compaction has had time to read them
	nextSince  time.Time
}

func (s *stream) keepTending(ctx context.Context) {
	t := tender{stream: s}
	for s.tendNow.Await(ctx, routine.Forever) && wait.Sleep(ctx, tendPeriod) {
		if t.tend() != nil {
			s.tendNow.Send()
		}
	}
}

// tend ends a pin that Litestream no longer needs. It also keeps the file recognisable after a crash, lets
// Litestream checkpoint, and shrinks the WAL afterwards. After an error it must be called again.
func (t *tender) tend() error {
	s, r := t.stream, t.stream.replicator
	r.pin.release(s.id)
	t.removeUploaded()
	revision := r.db.Revision()
	wal, err := r.db.WAL()
	if err != nil { // never write to a file that was moved or replaced
		return err
	}
	t.noticeOtherWriters(wal, revision)
	repaired, repairErr := r.db.Repair()
	if repaired {
		r.file.Log.Warn("recreated replication tables; exclude _holdfast and _litestream_* from migrations")
	}
	_, err = r.db.Marker()
	var salt uint64
	s.update(func() {
		s.local.schemaErr, salt = nil, s.tracker.uploaded.Salt
		if errors.Is(err, dbfile.ErrCorrupt) {
			s.local.schemaErr = err
		}
	})
	shrinkErr := r.db.ShrinkWAL(walKept, salt)
	return cmp.Or(repairErr, err, shrinkErr)
}

// noticeOtherWriters ends the alarm about an application that has read the seal, which holdfast did not start.
// Another program's commit shows that the reader is not the application. revision was read before wal.
func (t *tender) noticeOtherWriters(wal dbfile.WALPosition, revision int64) {
	r := t.stream.replicator
	grew := wal.Salt == t.wal.Salt && wal.Frames > t.wal.Frames
	isOurs := r.db.Revision() != t.revision || r.isCatalog() // ours and Litestream's raise the revision
	t.wal, t.revision = wal, revision
	if grew && !isOurs && r.set.Host.Exec == "" {
		r.set.Host.ForgetSealReaders()
	}
}

// removeUploaded deletes Litestream's local files that were read back: the large ones at once, and the others after
// a minute or two. A compaction downloads what it misses. The last verified file stays, because it may be the last one.
func (t *tender) removeUploaded() {
	const usuallyKept, largeFile = 4000, 4 << 20
	s := t.stream
	verified := s.state().count.ReadBack
	remove := func(from, below uint64, minSize int64) {
		for txid := max(from, max(below, usuallyKept)-usuallyKept); txid < below; txid++ {
			s.replicator.file.Dir.RemoveStaged(s.id.Number, txid, minSize)
		}
	}
	remove(t.large, verified, largeFile)
	t.large = verified
	if time.Since(t.nextSince) > time.Minute {
		remove(t.all, t.next, 0)
		t.all, t.next, t.nextSince = t.next, verified, time.Now()
	}
}

// lacksRoom reports whether errNoRoom holds. wal is the end of the WAL.
func (s *stream) lacksRoom(wal dbfile.WALPosition) bool {
	r := s.replicator
	free, walSize := r.file.Dir.Free(), layout.FileSize(r.file.Path+"-wal")
	if walSize <= free {
		return false
	}
	staged := r.file.Dir.LastStaged(s.id.Number)
	frames := wal.Frames
	if end := dbfile.PositionOf(staged); end.Salt == wal.Salt {
		frames -= end.Frames
	}
	size, err := r.db.Size()
	return err == nil && min(frames*int64(staged.PageSize), size) > free && size < free+walSize
}
