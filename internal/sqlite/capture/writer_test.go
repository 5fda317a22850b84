package capture

import (
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// This file has a writer of WALs that follows SQLite's file format, and that can write a frame in any way.
// It shares no code with the product. Its pages are random bytes.

// order is the way in which a writer puts a frame into the file.
type order int

const (
	headerFirst order = iota // up to SQLite 3.54
	pageFirst                // SQLite 3.55.0
	mixed
	oneCall
	vectored       // one pwritev
	vectoredHalves // a pwritev for each half
	batched        // one call for all the frames of a flush
	orders
)

// pages is a database's contents.
type pages map[uint32]string

type walFrame struct {
	number, size uint32
	page         string
}

// walEnd is the part of the WAL index that describes the last commit.
type walEnd struct {
	frames int64
	sum    [2]uint32
}

type walWriter struct {
	random         *rand.Rand
	db, wal, index *os.File
	pageSize       int
	order          order
	bigEndian      bool
	pads           bool // as with psow=0
	keepsRepair    bool // as SQLite before 3.50.2 does after a ROLLBACK TO
	// write carries out a system call that writes data at offset. It reports false if the writer has failed.
	write func(call func(), offset int64, size int) bool

	salt      uint64
	commits   uint32
	published walEnd
	contents  pages

	// The open transaction.
	end        walEnd
	frames     []walFrame
	repairFrom int64 // the first frame that needs a new checksum, or -1
	isBroken   bool  // a frame of its commit keeps a wrong header
	headers    map[int64][]byte
}

const databasePages = 40

func (w *walWriter) newPage(number uint32) string {
	page := make([]byte, w.pageSize)
	if w.random.IntN(8) > 0 { // otherwise it equals what a sparse file has
		for i := 0; i < len(page); i += 256 {
			binary.BigEndian.PutUint64(page[i:], w.random.Uint64())
		}
	}
	if number == 1 {
		copy(page, "SQLite format 3\x00")
		page[16], page[17] = byte(w.pageSize>>8), byte(w.pageSize>>16)
	}
	return string(page)
}

func (w *walWriter) checksum(s [2]uint32, data []byte) [2]uint32 {
	if w.bigEndian {
		return checksumIn(binary.BigEndian, s, data)
	}
	return checksumIn(binary.LittleEndian, s, data)
}

func checksumIn(words binary.ByteOrder, s [2]uint32, data []byte) [2]uint32 {
	for i := 0; i < len(data); i += 8 {
		s[0] += words.Uint32(data[i:]) + s[1]
		s[1] += words.Uint32(data[i+4:]) + s[0]
	}
	return s
}

func (w *walWriter) offset(frame int64) int64 { return 32 + frame*int64(24+w.pageSize) }

func (w *walWriter) publish() {
	h, native := make([]byte, 48), binary.NativeEndian
	native.PutUint32(h, 3007000)
	native.PutUint32(h[8:], w.commits)
	h[12] = 1
	if w.bigEndian {
		h[13] = 1
	}
	native.PutUint32(h[16:], uint32(w.published.frames))
	native.PutUint32(h[20:], databasePages)
	native.PutUint32(h[24:], w.published.sum[0])
	native.PutUint32(h[28:], w.published.sum[1])
	binary.BigEndian.PutUint64(h[32:], w.salt)
	sum := checksumIn(native, [2]uint32{}, h[:40])
	native.PutUint32(h[40:], sum[0])
	native.PutUint32(h[44:], sum[1])
	_, _ = w.index.WriteAt(slices.Concat(h, h, make([]byte, 40)), 0)
}

// restart checkpoints, and has the next transaction reuse the WAL.
func (w *walWriter) restart(truncate bool) {
	for number, page := range w.contents {
		_, _ = w.db.WriteAt([]byte(page), int64(number-1)*int64(w.pageSize))
	}
	w.salt, w.published = w.random.Uint64(), walEnd{}
	w.publish()
	if truncate {
		_ = w.wal.Truncate(0)
	}
}

func (w *walWriter) lock(kind int16) {
	_ = unix.FcntlFlock(w.index.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: 120, Len: 1})
}

func (w *walWriter) begin() {
	w.lock(unix.F_WRLCK)
	w.end, w.frames, w.repairFrom, w.isBroken, w.headers = w.published, nil, -1, false, map[int64][]byte{}
	if w.end.frames > 0 {
		return
	}
	if w.random.IntN(3) == 0 { // a connection that has never restarted the WAL draws its own salt
		w.salt = w.random.Uint64()
	}
	w.end.sum = w.writeWALHeader()
}

func (w *walWriter) writeWALHeader() (sum [2]uint32) {
	magic := uint32(0x377f0682)
	if w.bigEndian {
		magic++
	}
	h, _ := binary.Append(nil, binary.BigEndian, []uint32{magic, 3007000, uint32(w.pageSize), 0})
	h = binary.BigEndian.AppendUint64(h, w.salt)
	sum = w.checksum(sum, h)
	h, _ = binary.Append(h, binary.BigEndian, sum)
	_, _ = w.wal.WriteAt(h, 0)
	return sum
}

// header encodes that of the frame at an index, without a salt while a repair is due.
func (w *walWriter) header(index int64, f walFrame) []byte {
	h, _ := binary.Append(nil, binary.BigEndian, []uint32{f.number, f.size})
	if w.repairFrom >= 0 {
		h = append(h, make([]byte, 16)...)
	} else {
		w.end.sum = w.checksum(w.checksum(w.end.sum, h), []byte(f.page))
		h, _ = binary.Append(binary.BigEndian.AppendUint64(h, w.salt), binary.BigEndian, w.end.sum)
	}
	w.headers[index] = h
	return h
}

func (w *walWriter) put(offset int64, parts ...[]byte) bool {
	data := slices.Concat(parts...)
	return w.write(func() {
		if w.order == vectored || w.order == vectoredHalves {
			_, _ = unix.Pwritev(int(w.wal.Fd()), parts, offset)
		} else {
			_, _ = w.wal.WriteAt(data, offset)
		}
	}, offset, len(data))
}

func (w *walWriter) append(frames ...walFrame) bool {
	var batch [][]byte
	first := w.end.frames
	for _, f := range frames {
		at, header, page := w.offset(w.end.frames), w.header(w.end.frames, f), []byte(f.page)
		w.end.frames, w.frames = w.end.frames+1, append(w.frames, f)
		ok := true
		switch {
		case w.order == batched:
			batch = append(batch, header, page)
		case w.order == oneCall, w.order == vectored:
			ok = w.put(at, header, page)
		case w.order == headerFirst, w.order != pageFirst && w.random.IntN(2) == 0:
			ok = w.put(at, header) && w.put(at+24, page)
		default:
			ok = w.put(at+24, page) && w.put(at, header)
		}
		if !ok {
			return false
		}
	}
	return batch == nil || w.put(w.offset(first), batch...)
}

// flush writes dirty pages as SQLite does: over the frames that the transaction has for them, apart from a commit's last page.
func (w *walWriter) flush(dirty []walFrame) bool {
	var appended []walFrame
	for _, f := range dirty {
		i := slices.IndexFunc(w.frames, func(old walFrame) bool { return old.number == f.number })
		if i < 0 || f.size > 0 {
			appended = append(appended, f)
			continue
		}
		if !w.append(appended...) {
			return false
		}
		index := w.published.frames + int64(i)
		appended, w.frames[i].page = nil, f.page
		if w.repairFrom < 0 || index < w.repairFrom {
			w.repairFrom = index
		}
		if !w.put(w.offset(index)+24, []byte(f.page)) {
			return false
		}
	}
	return w.append(appended...)
}

func (w *walWriter) rollBackTo(savepoint walEnd) {
	w.end, w.frames = savepoint, w.frames[:savepoint.frames-w.published.frames]
	if w.repairFrom >= savepoint.frames && !w.keepsRepair {
		w.repairFrom = -1
	}
}

// result returns the contents after the open transaction, if that ends with these pages.
func (w *walWriter) result(dirty []walFrame) pages {
	after := maps.Clone(w.contents)
	for _, f := range slices.Concat(w.frames, dirty) {
		after[f.number] = f.page
	}
	return after
}

// commit writes everything, but does not publish it.
func (w *walWriter) commit(dirty []walFrame, start [2]uint32) bool {
	if !w.flush(dirty) {
		return false
	}
	if from := w.repairFrom; from >= 0 {
		w.repairFrom, w.end.sum = -1, start
		if before := w.headers[from-1]; before != nil {
			w.end.sum = [2]uint32{binary.BigEndian.Uint32(before[16:]), binary.BigEndian.Uint32(before[20:])}
		}
		for index := w.published.frames; index < min(from, w.end.frames); index++ {
			w.isBroken = w.isBroken || binary.BigEndian.Uint64(w.headers[index][8:]) == 0
		}
		for index := from; index < w.end.frames; index++ {
			if !w.put(w.offset(index), w.header(index, w.frames[index-w.published.frames])) {
				return false
			}
		}
	}
	last := dirty[len(dirty)-1]
	return !w.pads || w.append(slices.Repeat([]walFrame{last}, w.random.IntN(3))...)
}
