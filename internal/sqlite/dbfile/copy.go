package dbfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"

	"github.com/superfly/ltx"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/ltxfile"
)

const (
	blockSize = 512 // the smallest page
	chunkSize = 256 << 10
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	zeroCRC    = crc32.Checksum(make([]byte, blockSize), castagnoli)
)

// checksum is additive, so an update can subtract the old pages and add the new
// ones. Holes count as 0, and so do the header fields that differ on a standby.
func checksum(data []byte, offset int64) (sum uint64) {
	for ; len(data) >= blockSize; data, offset = data[blockSize:], offset+blockSize {
		block := data[:blockSize]
		if offset == 0 {
			block = bytes.Clone(block)
			clearStandbyFields(block)
		}
		sum += uint64(crc32.Checksum(block, castagnoli)^zeroCRC) * uint64(2*offset/blockSize+1)
	}
	return sum
}

// PageSum identifies a page's contents, apart from the header fields that differ on a standby.
func PageSum(number uint32, page []byte) uint32 {
	if number == 1 && len(page) >= headerSize {
		page = bytes.Clone(page)
		clearStandbyFields(page)
		clear(page[schemaCookie:][:4])
	}
	return crc32.Checksum(page, castagnoli)
}

func clearStandbyFields(header []byte) {
	clear(header[writeVersion:][:2])
	clear(header[changeCounter:][:4])
	clear(header[validFor:headerSize])
}

func checksumFrom(f *os.File, offset int64) (sum uint64, err error) {
	err = eachChunk(f, offset, func(data []byte, at int64) error {
		sum += checksum(data, at)
		return nil
	})
	return sum, err
}

func eachChunk(f *os.File, offset int64, visit func(data []byte, at int64) error) error {
	for buf := make([]byte, chunkSize); ; offset += chunkSize {
		n, err := f.ReadAt(buf, offset)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if err := visit(buf[:n], offset); err != nil || n < chunkSize {
			return err
		}
	}
}

// Checksum reads a whole database file, without its WAL.
func Checksum(path string) (uint64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return checksumFrom(f, 0)
}

// ErrWritable means that a standby's file has lost its seal, so it may hold another program's commits.
var ErrWritable = errors.New("no longer sealed")

// Copy is a standby's file: sealed, in WAL mode, and with an empty WAL. An update writes to the file
// itself, while the locks of the WAL index keep readers from seeing half of it.
type Copy struct {
	Sum uint64 // the checksum that the file should have
	// SchemaOffset is added to the primary's schema cookie. A connection keeps its parsed
	// schema while the cookie is unchanged, and two histories can reach the same cookie.
	SchemaOffset uint32

	path    string
	f       *os.File
	index   *os.File    // the -shm file
	seen    os.FileInfo // after the last update or verification
	counter uint32      // the change counter of the update in progress
	locked  bool        // new transactions wait
	held    bool        // by Hold
}

// OpenCopy opens a standby's file that should have the given checksum. It counts as a connection
// until Close, so that no reader deletes the -wal and -shm files, which those without write access need.
func OpenCopy(path string, sum uint64) (*Copy, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	c := &Copy{Sum: sum, path: path, f: f}
	if err := c.connect(); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// MakeCopy turns a restored file that no program has open into a standby's file, and returns its checksum.
func MakeCopy(path string) (uint64, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	c := &Copy{path: path, f: f}
	if err := c.countChange(func() error { return nil }); err != nil {
		return 0, err
	}
	if err := f.Sync(); err != nil {
		return 0, err
	}
	return checksumFrom(f, 0)
}

// Close closes the file, and leaves its -wal and -shm files.
func (c *Copy) Close() {
	c.Release()
	_ = c.index.Close()
	_ = c.f.Close()
}

// Touched reports, without reading the file, whether another program may have changed it.
func (c *Copy) Touched() bool {
	now, err := os.Stat(c.path)
	if err != nil || c.seen == nil || c.Replaced() {
		return true
	}
	return !now.ModTime().Equal(c.seen.ModTime()) || now.Size() != c.seen.Size() || hasWAL(c.path)
}

// Replaced reports whether the path of the file or of its WAL index now names another file, or none.
func (c *Copy) Replaced() bool { return !isOpenAt(c.f, c.path) || !isOpenAt(c.index, c.path+"-shm") }

// Intact reads every page and reports whether the data is as the last update left it.
func (c *Copy) Intact() (ok bool, err error) {
	if c.seen, err = c.f.Stat(); err != nil {
		return false, err
	}
	sum, err := checksumFrom(c.f, 0)
	return sum == c.Sum && !hasWAL(c.path), err
}

// PageSums returns the number of pages, and a function that reads the PageSum of one.
func (c *Copy) PageSums() (pages uint32, sum func(number uint32) (uint32, error), err error) {
	info, err := c.f.Stat()
	if err != nil {
		return 0, nil, err
	}
	var header [headerSize]byte
	if _, err := c.f.ReadAt(header[:], 0); err != nil {
		return 0, nil, fmt.Errorf("read the header of %s: %w", c.path, err)
	}
	size := pageSizeOf(header[:])
	if !isPageSize(size) {
		return 0, nil, fmt.Errorf("%s is %w", c.path, ErrNotDatabase)
	}
	page := make([]byte, size)
	return uint32(info.Size() / size), func(number uint32) (uint32, error) {
		_, err := c.f.ReadAt(page, int64(number-1)*size)
		return PageSum(number, page), err
	}, nil
}

// Applied is the result of Apply.
type Applied struct {
	At      WALPosition // of the last file
	Changed []uint32    // the pages that have other contents now, some of them more than once
}

// Apply applies LTX files that VerifyLTX has accepted, as one transaction. Any
// error but ErrLocked and ErrWritable may leave the file torn.
func (c *Copy) Apply(files []*io.SectionReader) (result Applied, err error) {
	err = c.update(func() error {
		for _, file := range files {
			if err := c.apply(file, &result); err != nil {
				return err
			}
		}
		return nil
	})
	return result, err
}

func (c *Copy) apply(file *io.SectionReader, result *Applied) error {
	h, _, err := ltx.DecodeHeader(io.NewSectionReader(file, 0, file.Size()))
	if err != nil {
		return err
	}
	size := int64(h.PageSize)
	if err := c.resize(size * int64(h.Commit)); err != nil {
		return err
	}
	old := make([]byte, size)
	_, err = ltxfile.Read(io.NewSectionReader(file, 0, file.Size()), uint64(h.MinTXID), uint64(h.MaxTXID), func(_ *ltx.Header, pgno uint32, page []byte) error {
		err := c.write(page, old, size*int64(pgno-1))
		if !bytes.Equal(page, old) {
			result.Changed = append(result.Changed, pgno)
		}
		return err
	})
	result.At = PositionOf(h)
	return err
}

// Overwrite replaces the contents in place, so that open connections see the new
// pages and parse the schema again. It discards the WAL. Any error but ErrLocked and ErrWritable may leave the file torn.
func (c *Copy) Overwrite(source string, sum uint64) error {
	from, err := os.Open(source)
	if err != nil {
		return err
	}
	defer from.Close()
	info, err := from.Stat()
	if err != nil {
		return err
	}
	return c.update(func() error {
		var before, after [blockSize]byte
		current, _ := readFirstPage(c.f, c.path, WALPosition{}) // a torn file may have none
		copy(before[:], current.data)
		if err := c.discardJournals(); err != nil {
			return err
		}
		if _, err := from.ReadAt(after[:], 0); err != nil {
			return err
		}
		cookie := be32(after[schemaCookie:])
		c.SchemaOffset = max(cookie, be32(before[schemaCookie:])+1) - cookie
		sum -= checksum(after[:], 0)
		c.adjustHeader(after[:])
		if err := c.resize(info.Size()); err != nil {
			return err
		}
		old := make([]byte, chunkSize)
		err := eachChunk(from, 0, func(data []byte, at int64) error { return c.write(data, old[:len(data)], at) })
		c.Sum = sum + checksum(after[:], 0)
		return err
	})
}

// discardJournals first moves the seal from the WAL into the file, so that a crash leaves it sealed.
func (c *Copy) discardJournals() error {
	if err := os.Remove(c.path + "-journal"); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if !hasWAL(c.path) {
		return nil
	}
	if _, err := c.f.WriteAt(sealedVersions[:], writeVersion); err != nil {
		return err
	}
	if err := c.f.Sync(); err != nil {
		return err
	}
	return truncateDurably(c.path + "-wal")
}

// adjustHeader turns the primary's database header into the standby's.
func (c *Copy) adjustHeader(header []byte) {
	copy(header[writeVersion:], sealedVersions[:])
	binary.BigEndian.PutUint32(header[changeCounter:], c.counter)
	binary.BigEndian.PutUint32(header[validFor:], c.counter)
	binary.BigEndian.PutUint32(header[schemaCookie:], be32(header[schemaCookie:])+c.SchemaOffset)
}

// write stores data inside the file. old is a buffer of the same length.
func (c *Copy) write(data, old []byte, offset int64) error {
	if offset == 0 && len(data) >= headerSize {
		c.adjustHeader(data)
	}
	if _, err := c.f.ReadAt(old, offset); err != nil || bytes.Equal(data, old) {
		return err
	}
	c.Sum += checksum(data, offset) - checksum(old, offset)
	_, err := c.f.WriteAt(data, offset)
	return err
}

// resize allocates new space first, so that a full disk does not tear the file.
func (c *Copy) resize(size int64) error {
	info, err := c.f.Stat()
	if err != nil || size == info.Size() {
		return err
	}
	if size < info.Size() {
		tail, err := checksumFrom(c.f, size)
		if err != nil {
			return err
		}
		c.Sum -= tail
	} else if err := unix.Fallocate(int(c.f.Fd()), unix.FALLOC_FL_KEEP_SIZE, info.Size(), size-info.Size()); errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("grow %s: %w", c.path, err)
	}
	return c.f.Truncate(size)
}

// update runs change while readers are locked out, and flushes after letting them in.
func (c *Copy) update(change func() error) error {
	err := c.lockExclusive()
	touched := c.Touched()
	if err == nil {
		err = c.requireSeal()
	}
	if err == nil {
		err = c.countChange(change)
	}
	if err == nil && !touched { // our write must not hide that of another program
		c.seen, err = c.f.Stat()
	}
	if !c.held {
		c.Release()
	}
	if err != nil {
		return err
	}
	return c.f.Sync()
}

// requireSeal fails if the file is a database that accepts writes.
func (c *Copy) requireSeal() error {
	page, err := readFirstPage(c.f, c.path, WALPosition{})
	if err != nil {
		return err
	}
	if page.content() == Writable {
		return fmt.Errorf("%s is %w", c.path, ErrWritable)
	}
	return nil
}

// countChange runs change, seals the file and raises the change counter, which makes a reader in rollback mode drop its page cache.
func (c *Copy) countChange(change func() error) error {
	var header [headerSize]byte
	if _, err := c.f.ReadAt(header[:], 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	c.counter = be32(header[changeCounter:]) + 1
	if err := change(); err != nil {
		return err
	}
	if _, err := c.f.ReadAt(header[:], 0); err != nil {
		return err
	}
	copy(header[writeVersion:], sealedVersions[:])
	binary.BigEndian.PutUint32(header[changeCounter:], c.counter)
	binary.BigEndian.PutUint32(header[validFor:], c.counter)
	_, err := c.f.WriteAt(header[:], 0)
	return err
}

// VerifyLTX checks that file is the complete, undamaged increment txid.
func VerifyLTX(file *io.SectionReader, txid uint64) error {
	_, err := ltxfile.Read(io.NewSectionReader(file, 0, file.Size()), txid, txid, nil)
	return err
}
