package dbfile

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"slices"
)

// frameHeader precedes each page in the WAL.
type frameHeader [frameHeaderSize]byte

func (h frameHeader) number() uint32 { return be32(h[:]) }
func (h frameHeader) size() uint32   { return be32(h[4:]) } // of the database in pages, if the frame ends a commit
func (h frameHeader) salt() uint64   { return binary.BigEndian.Uint64(h[8:]) }

// commits returns the number that SQLite raises with each commit.
func (h indexHeader) commits() uint32 { return binary.NativeEndian.Uint32(h[indexChange:]) }

func (t *Tail) frameOffset(frame int64) int64 {
	return walHeaderSize + frame*(t.pageSize+frameHeaderSize)
}

func (t *Tail) readFrameHeader(frame int64) (h frameHeader, err error) {
	_, err = t.wal.ReadAt(h[:], t.frameOffset(frame))
	return h, err
}

// eachFrame visits the pages of the frames from first to before end, and returns the size in the last header.
func (t *Tail) eachFrame(first, end int64, visit func(number uint32, data []byte) error) (size uint32, err error) {
	frameSize := t.pageSize + frameHeaderSize
	for first < end {
		count := min(end-first, chunkSize/t.pageSize)
		t.buffer = slices.Grow(t.buffer[:0], int(count*frameSize))[:count*frameSize]
		if _, err := t.wal.ReadAt(t.buffer, t.frameOffset(first)); err != nil {
			return 0, err
		}
		for frame := range slices.Chunk(t.buffer, int(frameSize)) {
			h := frameHeader(frame)
			if err := visit(h.number(), frame[frameHeaderSize:]); err != nil {
				return 0, err
			}
			size = h.size()
		}
		first += count
	}
	return size, nil
}

// countCommits counts those in the first frames of the WAL.
func (t *Tail) countCommits(frames int64) (commits int, err error) {
	for frame := range frames {
		h, err := t.readFrameHeader(frame)
		if err != nil {
			return 0, err
		}
		if h.size() > 0 {
			commits++
		}
	}
	return commits, nil
}

// leftovers returns the pages of up to limit commits that the last WAL still has after the Tail's position, and their number.
func (t *Tail) leftovers(limit int) (pages []uint32, commits int) {
	for frame := t.at.Frames; commits < limit; frame++ {
		h, err := t.readFrameHeader(frame)
		if err != nil || h.salt() != t.at.Salt {
			break
		}
		pages = append(pages, h.number())
		if h.size() > 0 {
			commits++
		}
	}
	return pages, commits
}

// pageSums identifies the frames of a commit.
type pageSums struct{ numbers, sums []uint32 }

func (p *pageSums) add(number uint32, data []byte) error {
	p.numbers, p.sums = append(p.numbers, number), append(p.sums, crc32.Checksum(data, castagnoli))
	return nil
}

func (p *pageSums) equal(other pageSums) bool {
	return slices.Equal(p.numbers, other.numbers) && slices.Equal(p.sums, other.sums)
}

// fileHas reports whether the database file has the last version of each of these pages that it still has room for.
func (t *Tail) fileHas(p pageSums) bool {
	page, seen := make([]byte, t.pageSize), map[uint32]bool{}
	for i, number := range slices.Backward(p.numbers) {
		_, err := t.main.ReadAt(page, int64(number-1)*t.pageSize)
		if differs := err == nil && !seen[number] && crc32.Checksum(page, castagnoli) != p.sums[i]; differs || unlessEOF(err) != nil {
			return false
		}
		seen[number] = true
	}
	return true
}

// RecoveredEnd returns the last commit that SQLite would recover from a database's WAL, or the zero position.
func RecoveredEnd(path string) WALPosition {
	wal, err := os.Open(path + "-wal")
	if err != nil {
		return WALPosition{}
	}
	defer wal.Close()
	return readCommittedPages(wal, WALPosition{}).end
}

// FlushWAL makes the commits durable that synchronous=NORMAL has left in memory. A missing WAL has none.
func FlushWAL(path string) error {
	wal, err := os.Open(path + "-wal") // it has no locks that closing it could drop
	if os.IsNotExist(err) {
		return nil
	} else if err != nil {
		return err
	}
	defer wal.Close()
	return wal.Sync()
}

// FirstPage describes the start of a database file. It reports false for any other data.
func FirstPage(page []byte) (inWALMode bool, pages uint32, isDatabase bool) {
	const pageCount = 28
	if !hasMagic(page) {
		return false, 0, false
	}
	return page[readVersion] == walMode, be32(page[pageCount:]), true
}
