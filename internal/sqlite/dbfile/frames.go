package dbfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"slices"
)

// ErrBrokenWAL means that SQLite has committed a frame whose salt or checksum is wrong. Litestream and SQLite's own
// recovery stop reading there, so only a checkpoint saves the later commits. SQLite before 3.50.2 can write such frames.
var ErrBrokenWAL = errors.New("the WAL has a commit without a valid checksum, as SQLite before 3.50.2 can write after a ROLLBACK TO")

// WALChecksum is the running checksum of SQLite's WAL and WAL-index formats.
type WALChecksum [2]uint32

func (s WALChecksum) add(order binary.ByteOrder, data []byte) WALChecksum {
	a, b := s[0], s[1]
	if order.Uint16([]byte{0, 1}) == 1 { // a call through the interface for each word would take four times as long
		for ; len(data) >= 8; data = data[8:] {
			a += binary.BigEndian.Uint32(data) + b
			b += binary.BigEndian.Uint32(data[4:]) + a
		}
		return WALChecksum{a, b}
	}
	for ; len(data) >= 8; data = data[8:] {
		a += binary.LittleEndian.Uint32(data) + b
		b += binary.LittleEndian.Uint32(data[4:]) + a
	}
	return WALChecksum{a, b}
}

// Frame is a page with the part of a frame's header that the checksum covers.
type Frame struct {
	Number uint32
	Size   uint32 // of the database in pages if the frame ends a commit, or FromFile, and otherwise 0
	Page   []byte
}

// FromFile is the Size of a page that was read from the database file, where SQLite keeps no checksum.
const FromFile = 1<<32 - 1

// Continue returns the checksum of the frame that follows one with the checksum s.
func (s WALChecksum) Continue(f Frame, bigEndian bool) WALChecksum {
	var head [8]byte
	binary.BigEndian.PutUint32(head[:], f.Number)
	binary.BigEndian.PutUint32(head[4:], f.Size)
	order := byteOrder(bigEndian)
	return s.add(order, head[:]).add(order, f.Page)
}

func byteOrder(bigEndian bool) binary.ByteOrder {
	if bigEndian {
		return binary.BigEndian
	}
	return binary.LittleEndian
}

// frameHeader precedes each page in the WAL.
type frameHeader [frameHeaderSize]byte

func (h frameHeader) number() uint32   { return be32(h[:]) }
func (h frameHeader) size() uint32     { return be32(h[4:]) }
func (h frameHeader) salt() uint64     { return binary.BigEndian.Uint64(h[8:]) }
func (h frameHeader) sum() WALChecksum { return WALChecksum{be32(h[16:]), be32(h[20:])} }

// storedFrame is a frame with the salt and the checksum that the WAL has for it.
type storedFrame struct {
	Frame
	salt uint64
	sum  WALChecksum
}

// chain is a position in a WAL, with what a reader needs to verify the next frame.
type chain struct {
	WALPosition
	sum       WALChecksum
	bigEndian bool
	final     finalFrame // zero unless the position is known to end a commit
}

// finalFrame identifies the last frame of a commit.
type finalFrame struct{ number, size, crc uint32 }

// extend moves past a frame. valid says that the frame has the WAL's salt, and a checksum that continues the chain.
// padding says that it repeats the commit frame before it, as SQLite does to fill a sector if psow is off.
func (c *chain) extend(f storedFrame) (valid, padding bool) {
	before := c.final
	c.Frames, c.sum, c.final = c.Frames+1, c.sum.Continue(f.Frame, c.bigEndian), finalFrame{}
	if f.Size > 0 {
		c.final = finalFrame{f.Number, f.Size, crc32.Checksum(f.Page, castagnoli)}
	}
	return f.salt == c.Salt && f.sum == c.sum, f.Size > 0 && c.final == before
}

// errNoHeader means that a WAL does not begin with a valid header.
var errNoHeader = errors.New("the WAL has no valid header")

// readWALHeader returns the start of a WAL's chain, and the size of its pages.
func readWALHeader(wal io.ReaderAt) (start chain, pageSize int64, err error) {
	const magic = 0x377f0682 // its last bit is set if checksums are big-endian
	var header [walHeaderSize]byte
	if _, err := wal.ReadAt(header[:], 0); errors.Is(err, io.EOF) {
		return start, 0, errNoHeader
	} else if err != nil {
		return start, 0, err
	}
	start = chain{WALPosition: WALPosition{Salt: binary.BigEndian.Uint64(header[16:])}, bigEndian: header[3]&1 == 1}
	start.sum, pageSize = WALChecksum{}.add(byteOrder(start.bigEndian), header[:24]), int64(be32(header[8:]))
	switch version := be32(header[4:]); {
	case be32(header[:])&^1 != magic, start.sum != WALChecksum{be32(header[24:]), be32(header[28:])}, !isPageSize(pageSize):
		return start, 0, errNoHeader
	case version != sqliteVersion:
		return start, 0, fmt.Errorf("%w: its format has the unknown version %d", errNoHeader, version)
	}
	return start, pageSize, nil
}

func isPageSize(size int64) bool { return size >= blockSize && size <= 1<<16 && size&(size-1) == 0 }

// walReader reads the frames of a WAL.
type walReader struct {
	io.ReaderAt
	pageSize int64
	buffer   *[]byte // is used again by each call of each
}

func (r walReader) offset(frame int64) int64 {
	return walHeaderSize + frame*(frameHeaderSize+r.pageSize)
}

// frameAt returns the frame that has the byte at offset, or the first one.
func (r walReader) frameAt(offset int64) int64 {
	return max(offset-walHeaderSize, 0) / (frameHeaderSize + r.pageSize)
}

func (r walReader) header(frame int64) (h frameHeader, err error) {
	_, err = r.ReadAt(h[:], r.offset(frame))
	return h, err
}

// each visits the frames from first to before end. It returns io.EOF if the file ends sooner.
func (r walReader) each(first, end int64, visit func(storedFrame) error) error {
	frameSize := int(frameHeaderSize + r.pageSize)
	for first < end {
		count := min(end-first, chunkSize/r.pageSize)
		*r.buffer = slices.Grow((*r.buffer)[:0], int(count)*frameSize)[:int(count)*frameSize]
		n, readErr := r.ReadAt(*r.buffer, r.offset(first))
		for frame := range slices.Chunk((*r.buffer)[:n-n%frameSize], frameSize) {
			h := frameHeader(frame)
			if err := visit(storedFrame{Frame{h.number(), h.size(), frame[frameHeaderSize:]}, h.salt(), h.sum()}); err != nil {
				return err
			}
		}
		if readErr != nil {
			return readErr
		}
		first += count
	}
	return nil
}

// follow verifies the frames from c to before end, and returns the number of commits among them.
func (r walReader) follow(c *chain, end int64) (commits int, err error) {
	err = r.each(c.Frames, end, func(f storedFrame) error {
		valid, padding := c.extend(f)
		if !valid {
			return ErrBrokenWAL
		}
		if f.Size > 0 && !padding {
			commits++
		}
		return nil
	})
	return commits, err
}

// CheckSalts returns ErrBrokenWAL if a committed frame after a position lacks the WAL's salt. It returns the end of the WAL.
func (d *DB) CheckSalts(after WALPosition) (WALPosition, error) {
	end, err := d.WAL()
	if err != nil || end.Frames == 0 || after.Includes(end) {
		return end, err
	}
	file, err := os.Open(d.path + "-wal") // it has no locks that closing it could drop
	if err != nil {
		return end, err
	}
	defer file.Close()
	_, pageSize, err := readWALHeader(file)
	if err != nil {
		return end, err
	}
	if after.Salt != end.Salt {
		after.Frames = 0
	}
	for frame, wal := after.Frames, (walReader{ReaderAt: file, pageSize: pageSize}); frame < end.Frames; frame++ {
		if h, err := wal.header(frame); err == nil && h.salt() == end.Salt {
			continue
		}
		if now, err := d.WAL(); err != nil || now.Salt != end.Salt { // SQLite has reused the WAL
			return end, err
		}
		return end, ErrBrokenWAL
	}
	return end, nil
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
