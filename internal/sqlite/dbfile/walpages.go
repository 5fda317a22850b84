package dbfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"os"
)

// FullyCheckpointed reports whether the WAL has commits, and applying them would leave the file as it is, apart from a seal.
// Like a checkpoint, it leaves out a commit whose writer was killed before it had updated the WAL index.
// The database must not be open in this process.
func FullyCheckpointed(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()
	var indexed indexHeader
	if index, err := os.Open(path + "-shm"); err == nil {
		defer index.Close()
		indexed, _ = readIndexHeader(index)
	}
	_, has := hasWALPages(file, path+"-wal", indexed.end(), equalApartFromSeal)
	return has
}

func equalApartFromSeal(a, b []byte) bool {
	if hasMagic(a) {
		return bytes.Equal(a[:writeVersion], b[:writeVersion]) && bytes.Equal(a[writeVersion+1:], b[writeVersion+1:])
	}
	return bytes.Equal(a, b)
}

// hasWALPages also returns the last commit that it compared.
func hasWALPages(file *os.File, walPath string, end WALPosition, equal func(a, b []byte) bool) (WALPosition, bool) {
	wal, err := os.Open(walPath)
	if err != nil {
		return WALPosition{}, false
	}
	defer wal.Close()
	pages := readCommittedPages(wal, end)
	if info, err := file.Stat(); err != nil || pages.count == 0 || info.Size() != pages.count*pages.size {
		return WALPosition{}, false
	}
	want, got := make([]byte, pages.size), make([]byte, pages.size)
	for number, offset := range pages.offsets {
		if number > pages.count {
			continue
		}
		_, walErr := wal.ReadAt(want, offset)
		_, fileErr := file.ReadAt(got, (number-1)*pages.size)
		if walErr != nil || fileErr != nil || !equal(want, got) {
			return WALPosition{}, false
		}
	}
	return pages.end, true
}

// committedPages is the result of a WAL's commits.
type committedPages struct {
	size, count int64           // of the database's pages; count is 0 without a commit
	offsets     map[int64]int64 // of each page's last version in the WAL
	end         WALPosition
	sum         walChecksum // up to end
	order       binary.ByteOrder
	err         error // of a read; the rest is then zero
}

// commitFrame returns the frame that commits a new version of the first page after p.end, and its offset in the WAL.
func (p committedPages) commitFrame(page []byte) (frame []byte, offset int64) {
	frame = binary.BigEndian.AppendUint32(nil, 1)
	frame = binary.BigEndian.AppendUint32(frame, uint32(p.count))
	sum := p.sum.add(p.order, frame).add(p.order, page)
	frame = binary.BigEndian.AppendUint64(frame, p.end.Salt)
	frame = binary.BigEndian.AppendUint32(frame, sum[0])
	frame = binary.BigEndian.AppendUint32(frame, sum[1])
	return append(frame, page...), walHeaderSize + p.end.Frames*(frameHeaderSize+p.size)
}

// readCommittedPages reads the commits that SQLite would recover. It stops at end, if that is in this WAL.
func readCommittedPages(wal io.ReaderAt, end WALPosition) committedPages {
	var header [walHeaderSize]byte
	if _, err := wal.ReadAt(header[:], 0); err != nil {
		return committedPages{err: unlessEOF(err)}
	}
	p := committedPages{size: int64(be32(header[8:])), offsets: map[int64]int64{}}
	if p.size < 512 || p.size > 1<<16 || p.size&(p.size-1) != 0 {
		return committedPages{}
	}
	order := []binary.ByteOrder{binary.LittleEndian, binary.BigEndian}[header[3]&1]
	sum := walChecksum{}.add(order, header[:24])
	if sum != (walChecksum{be32(header[24:]), be32(header[28:])}) {
		return committedPages{}
	}
	frame, transaction := make([]byte, frameHeaderSize+p.size), map[int64]int64{}
	for at := (WALPosition{Salt: binary.BigEndian.Uint64(header[16:])}); at != end; at.Frames++ {
		offset := walHeaderSize + at.Frames*int64(len(frame))
		if _, err := wal.ReadAt(frame, offset); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return committedPages{err: err}
		}
		sum = sum.add(order, frame[:8]).add(order, frame[frameHeaderSize:])
		if binary.BigEndian.Uint64(frame[8:]) != at.Salt || sum != (walChecksum{be32(frame[16:]), be32(frame[20:])}) {
			break
		}
		transaction[int64(be32(frame))] = offset + frameHeaderSize
		if count := int64(be32(frame[4:])); count > 0 {
			maps.Copy(p.offsets, transaction)
			p.count, p.end, transaction = count, WALPosition{at.Salt, at.Frames + 1}, map[int64]int64{}
			p.sum, p.order = sum, order
		}
	}
	return p
}

func unlessEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// walChecksum is the running checksum of SQLite's WAL and WAL-index formats.
type walChecksum [2]uint32

func (s walChecksum) add(order binary.ByteOrder, data []byte) walChecksum {
	for ; len(data) >= 8; data = data[8:] {
		s[0] += order.Uint32(data) + s[1]
		s[1] += order.Uint32(data[4:]) + s[0]
	}
	return s
}
