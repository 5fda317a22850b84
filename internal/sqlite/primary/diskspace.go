package primary

import (
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// A VACUUM writes the whole database to the WAL, and Litestream would copy that WAL to a local file. This file
// keeps a primary from needing that third copy, and from keeping it.

// errNoRoom means that the disk can hold a snapshot in place of the WAL, but no copy of the WAL beside it.
var errNoRoom = errors.New("the disk has no room for a copy of the WAL")

// roomPause is the least time between two attempts to replace the WAL, which a long reader defeats.
const roomPause = 30 * time.Second

// asksForRoom has the WAL replaced if Litestream would fill the disk and fail, and reports whether it did.
func (u *uploader) asksForRoom(wal dbfile.WALPosition, now time.Time) bool {
	if now.Sub(u.crowded) < roomPause || !u.lacksRoom(wal) {
		return false
	}
	u.crowded = now
	routine.Offer(u.stalled, errNoRoom)
	return true
}

// lacksRoom reports whether errNoRoom holds. wal is the end of the WAL.
func (m *Monitor) lacksRoom(wal dbfile.WALPosition) bool {
	free, walSize := m.p.Dir.Free(), layout.FileSize(m.p.Path+"-wal")
	if walSize <= free {
		return false
	}
	staged := m.p.Dir.LastStaged(m.Epoch.Number)
	frames := wal.Frames
	if end := dbfile.PositionOf(staged); end.Salt == wal.Salt {
		frames -= end.Frames
	}
	size, err := m.p.DB.Size()
	return err == nil && min(frames*int64(staged.PageSize), size) > free && size < free+walSize
}

// replaceWAL moves the WAL into the file before Litestream has read it. Litestream then begins a new epoch with a snapshot.
func (p *Primary) replaceWAL(cause error) {
	p.Log.Warn("uploading a snapshot", "reason", cause)
	p.killLitestream()
	if err := p.DB.TruncateWAL(); err != nil {
		p.Log.Warn("cannot empty the WAL", "error", err)
	}
	p.retryLitestream()
}

// localFiles says how far Litestream's local files were removed. Each field is a TXID, below which that is done.
type localFiles struct {
	large, all uint64
	next       uint64 // for all, once a compaction has had time to read them
	nextSince  time.Time
}

// removeUploaded deletes Litestream's local files that were read back: the large ones at once, and the others after
// a minute or two. A compaction downloads what it misses. The last verified file stays, because it may be the last one.
func (m *Monitor) removeUploaded() {
	const usuallyKept, largeFile = 4000, 4 << 20
	var verified uint64
	m.update(func() { verified = m.txid })
	remove := func(from, below uint64, minSize int64) {
		for txid := max(from, max(below, usuallyKept)-usuallyKept); txid < below; txid++ {
			m.p.Dir.RemoveStaged(m.Epoch.Number, txid, minSize)
		}
	}
	l := &m.local
	remove(l.large, verified, largeFile)
	l.large = verified
	if time.Since(l.nextSince) > time.Minute {
		remove(l.all, l.next, 0)
		l.all, l.next, l.nextSince = l.next, verified, time.Now()
	}
}
