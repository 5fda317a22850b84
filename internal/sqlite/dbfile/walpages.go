package dbfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"math"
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
	sum         WALChecksum // up to end
	bigEndian   bool
	err         error // of a read; the rest is then zero
}

// commitFrame returns the frame that commits a new version of the first page after p.end, and its offset in the WAL.
func (p committedPages) commitFrame(page []byte) (frame []byte, offset int64) {
	frame = binary.BigEndian.AppendUint32(nil, 1)
	frame = binary.BigEndian.AppendUint32(frame, uint32(p.count))
	sum := p.sum.Continue(Frame{1, uint32(p.count), page}, p.bigEndian)
	frame = binary.BigEndian.AppendUint64(frame, p.end.Salt)
	frame = binary.BigEndian.AppendUint32(frame, sum[0])
	frame = binary.BigEndian.AppendUint32(frame, sum[1])
	return append(frame, page...), walHeaderSize + p.end.Frames*(frameHeaderSize+p.size)
}

// readCommittedPages reads the commits that SQLite would recover. It stops at end, if that is in this WAL.
func readCommittedPages(wal io.ReaderAt, end WALPosition) committedPages {
	at, pageSize, err := readWALHeader(wal)
	if errors.Is(err, errNoHeader) {
		return committedPages{}
	} else if err != nil {
		return committedPages{err: err}
	}
	p, transaction := committedPages{size: pageSize, offsets: map[int64]int64{}}, map[int64]int64{}
	frames, last := walReader{wal, pageSize, new([]byte)}, int64(math.MaxInt64)
	if end.Salt == at.Salt {
		last = end.Frames
	}
	err = frames.each(0, last, func(f storedFrame) error {
		transaction[int64(f.Number)] = frames.offset(at.Frames) + frameHeaderSize
		if valid, _ := at.extend(f); !valid {
			return io.EOF
		}
		if f.Size > 0 {
			maps.Copy(p.offsets, transaction)
			clear(transaction)
			p.count, p.end, p.sum, p.bigEndian = int64(f.Size), at.WALPosition, at.sum, at.bigEndian
		}
		return nil
	})
	if unlessEOF(err) != nil {
		return committedPages{err: err}
	}
	return p
}

func unlessEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
