package dbfile

import (
	"errors"
	"hash/crc32"
	"io"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// This file finds the write that ends a commit. It relies on the WAL's format alone, and on no order of writes:
// a commit exists once a frame has a database size, the WAL's salt, and a checksum that continues the previous frame's.

// Pending is a write to the WAL that has not been carried out yet.
type Pending struct {
	Offset int64
	Data   []byte
	// Completes says that the write is known to be the last part of its frame.
	Completes bool
}

// overlay is a WAL as it will be after a write. It has zeros beyond its end.
type overlay struct {
	file io.ReaderAt
	Pending
}

func (o overlay) ReadAt(p []byte, offset int64) (int, error) {
	n, err := o.file.ReadAt(p, offset)
	if unlessEOF(err) != nil {
		return 0, err
	}
	clear(p[n:])
	if from := max(offset, o.Offset); from < min(offset+int64(len(p)), o.Offset+int64(len(o.Data))) {
		copy(p[from-offset:], o.Data[from-o.Offset:])
	}
	return len(p), nil
}

// offer is a commit that was sent before other connections could see it.
type offer struct {
	start, end chain
	changes    int       // more than one if it has padding
	pages      []pageCRC // of its frames
	unsummed   bool      // SQLite has written no checksum, so end.sum is our own
}

type pageCRC struct{ number, crc uint32 }

// endsIn reports whether the WAL has the offer's last header, whose checksum covers every frame.
func (o *offer) endsIn(wal walReader) bool {
	h, err := wal.header(o.end.Frames - 1)
	return err == nil && h.salt() == o.end.Salt && h.sum() == o.end.sum
}

// isIn is endsIn for a WAL whose end is unknown, and in which a shorter commit may have taken the offer's place.
func (o *offer) isIn(wal walReader) bool {
	at := o.start
	_, err := wal.follow(&at, o.end.Frames)
	return err == nil && at.sum == o.end.sum
}

// fileHas reports whether the database file has the last version of each of these pages that it still has room for.
// That proves a commit which the next WAL has overwritten or truncated.
func (t *Tail) fileHas(pages []pageCRC) bool {
	page, seen := make([]byte, t.pageSize), map[uint32]bool{}
	for _, p := range slices.Backward(pages) {
		_, err := t.main.ReadAt(page, int64(p.number-1)*t.pageSize)
		differs := err == nil && !seen[p.number] && crc32.Checksum(page, castagnoli) != p.crc
		if differs || unlessEOF(err) != nil {
			return false
		}
		seen[p.number] = true
	}
	return true
}

func (t *Tail) publishOffer() {
	t.last, t.at, t.offer = t.offer.end.WALPosition, t.offer.end, nil
	t.commits++
}

// withdraw takes back the offer, if there is one.
func (t *Tail) withdraw(sink Sink) error {
	o := t.offer
	t.offer = nil
	for i := 0; o != nil && i < o.changes; i++ {
		if err := sink.Undo(); err != nil {
			return err
		}
	}
	return nil
}

// Offer is called before a writer, which has the write lock, carries out w. If w ends a commit, Offer reports true,
// and has sent that commit, now or earlier.
func (t *Tail) Offer(w Pending, sink Sink) (isCommit bool, err error) {
	if err := t.catchUp(sink); err != nil || len(w.Data) == 0 {
		return false, err
	}
	t.underWay = false
	wal, start := walReader{overlay{t.wal, w}, t.pageSize, &t.buffer}, t.at // a transaction starts at the end that the index shows
	if start.Frames == 0 {
		if start, _, err = readWALHeader(wal); err != nil {
			return false, err
		}
	}
	end, unsummed, err := findCommit(wal, start, w)
	if err != nil || end == 0 {
		return false, err
	}
	if o := t.offer; o != nil && (end < o.end.Frames || !o.endsIn(wal)) {
		if err := t.withdraw(sink); err != nil {
			return false, err
		}
	}
	if t.offer == nil {
		t.offer = &offer{start: start, end: start}
	}
	t.offer.unsummed = unsummed
	err = t.extendOffer(wal, end, sink)
	if t.offer.changes == 0 {
		t.offer = nil
	}
	return true, err
}

// findCommit returns the end of the last commit after start that w completes, or 0.
func findCommit(wal walReader, start chain, w Pending) (end int64, unsummed bool, err error) {
	first, last := wal.frameAt(w.Offset), wal.frameAt(w.Offset+int64(len(w.Data))-1)
	for frame := last; frame >= max(first, start.Frames); frame-- {
		h, err := wal.header(frame)
		var isCommit bool
		switch {
		case err != nil || h.size() == 0:
		case h.salt() == start.Salt:
			isCommit, err = continuesPrevious(wal, start, frame)
		case h.salt() == 0 && w.Completes:
			isCommit, err = getsNoChecksum(wal, start, frame)
		}
		if err != nil || isCommit {
			return frame + 1, h.salt() == 0, err
		}
	}
	return 0, false, nil
}

// continuesPrevious reports whether a frame's checksum continues the one that is stored before it.
func continuesPrevious(wal walReader, at chain, frame int64) (valid bool, err error) {
	if frame > at.Frames {
		previous, err := wal.header(frame - 1)
		if err != nil {
			return false, err
		}
		at.sum = previous.sum()
	}
	err = wal.each(frame, frame+1, func(f storedFrame) error {
		valid, _ = at.extend(f)
		return nil
	})
	return valid, err
}

// getsNoChecksum reports whether a commit frame without a salt may stay so. A transaction that has overwritten one of its
// pages leaves its later headers so, and repairs them before it returns. SQLite before 3.50.2 also does it without that reason.
func getsNoChecksum(wal walReader, at chain, frame int64) (staysSo bool, err error) {
	err = wal.each(at.Frames, frame+1, func(f storedFrame) error {
		if valid, _ := at.extend(f); valid {
			return nil
		}
		staysSo = f.salt == 0
		return io.EOF
	})
	return staysSo, unlessEOF(err)
}

// extendOffer sends the frames after the offer's end, and before end.
func (t *Tail) extendOffer(wal walReader, end int64, sink Sink) error {
	o, s := t.offer, t.newSender(sink)
	s.at = o.end
	if o.changes > 0 {
		s.from = o.end.WALPosition
	}
	return wal.each(o.end.Frames, end, func(f storedFrame) error {
		before := s.at
		if valid, _ := s.at.extend(f); o.unsummed {
			f.sum = s.at.sum
		} else if !valid {
			return ErrBrokenWAL
		}
		if f.Size > 0 && (mutation.GateTrustsOldHeader.Active() || mutation.NobodyChecksOldHeader.Active()) {
			f.Number = t.oldNumber(before.Frames, f.Number)
		}
		o.pages = append(o.pages, pageCRC{f.Number, crc32.Checksum(f.Page, castagnoli)})
		if err := s.send(f, before, Offered); err != nil || f.Size == 0 {
			return err
		}
		o.end = s.at
		o.changes++
		return nil
	})
}

// oldNumber is the planted bug of a gate that expects the file to have a frame's header before its page.
func (t *Tail) oldNumber(frame int64, number uint32) uint32 {
	h, err := t.frames().header(frame)
	if errors.Is(err, io.EOF) || h.number() == 0 {
		return number
	}
	return h.number()
}
