package dbfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"time"

	"github.com/superfly/ltx"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/ltxfile"
)

// Offsets in SQLite's database header, and its lock bytes.
const (
	headerSize    = 100
	journalMode   = 18 // two bytes: 1 for a rollback journal, 2 for WAL
	changeCounter = 24
	schemaCookie  = 40
	validFor      = 92
	pendingByte   = 1 << 30 // followed by the reserved byte
	sharedFirst   = pendingByte + 2
	sharedSize    = 510
)

const (
	blockSize   = 512 // the smallest page
	chunkSize   = 256 << 10
	readerGrace = time.Second // how long an update waits for readers, and new readers for it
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
			clear(block[journalMode:][:2])
			clear(block[changeCounter:][:4])
			clear(block[validFor:headerSize])
		}
		sum += uint64(crc32.Checksum(block, castagnoli)^zeroCRC) * uint64(2*offset/blockSize+1)
	}
	return sum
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

// Copy is a standby's file. It is in rollback-journal mode, so that SQLite's file
// locks keep readers from seeing half of an update.
type Copy struct {
	Sum uint64 // the checksum that the file should have
	// SchemaOffset is added to the primary's schema cookie. A connection keeps its parsed
	// schema while the cookie is unchanged, and two histories can reach the same cookie.
	SchemaOffset uint32

	path    string
	f       *os.File
	seen    os.FileInfo // after the last update or verification
	counter uint32      // the change counter of the update in progress
	index   *os.File    // the -shm file, while its locks are held
	held    bool        // by Hold
}

// OpenCopy opens a standby's file that should have the given checksum.
func OpenCopy(path string, sum uint64) (*Copy, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	return &Copy{Sum: sum, path: path, f: f}, nil
}

// MakeCopy turns a restored file into a standby's file and returns its checksum.
func MakeCopy(path string) (uint64, error) {
	c, err := OpenCopy(path, 0)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	if err := c.update(func() error { return nil }); err != nil {
		return 0, err
	}
	return checksumFrom(c.f, 0)
}

// Close closes the file.
func (c *Copy) Close() {
	c.Release()
	_ = c.f.Close()
}

// Touched reports, without reading the file, whether another program may have changed it.
func (c *Copy) Touched() bool {
	now, err := os.Stat(c.path)
	return err != nil || c.seen == nil || !os.SameFile(now, c.seen) || !now.ModTime().Equal(c.seen.ModTime()) || now.Size() != c.seen.Size() || c.hasWAL()
}

// Replaced reports whether the path now names another file, or none.
func (c *Copy) Replaced() bool {
	info, err := c.f.Stat()
	return err != nil || !isAt(info, c.path)
}

// Intact reads every page and reports whether the data is as the last update left it.
func (c *Copy) Intact() (ok bool, err error) {
	if c.seen, err = c.f.Stat(); err != nil {
		return false, err
	}
	sum, err := checksumFrom(c.f, 0)
	return sum == c.Sum && !c.hasWAL(), err
}

// Apply applies LTX files that VerifyLTX has accepted, as one transaction. Any
// error but ErrLocked may leave the file torn.
func (c *Copy) Apply(files []*io.SectionReader) error {
	return c.update(func() error {
		for _, file := range files {
			if err := c.apply(file); err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *Copy) apply(file *io.SectionReader) error {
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
		return c.write(page, old, size*int64(pgno-1))
	})
	return err
}

// Overwrite replaces the contents in place, so that open connections see the new
// pages and parse the schema again. Any error but ErrLocked may leave the file torn.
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
		_, _ = c.f.ReadAt(before[:], 0) // a torn file may be shorter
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

// adjustHeader turns the primary's database header into the standby's.
func (c *Copy) adjustHeader(header []byte) {
	copy(header[journalMode:], []byte{c.mode(), c.mode()})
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

// update runs change under SQLite's exclusive lock, and flushes after releasing it.
func (c *Copy) update(change func() error) error {
	err := c.lockExclusive()
	touched := c.Touched()
	if err == nil {
		err = c.countChange(change, c.mode())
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

// SwitchToWAL makes a held file a WAL database, as a primary needs it. SQLite itself
// could do so only after Release, and would then wait for any new reader.
func (c *Copy) SwitchToWAL() error {
	if err := c.lockExclusive(); err != nil {
		return err
	}
	return errors.Join(c.countChange(func() error { return nil }, walMode), c.f.Sync())
}

// countChange runs change, sets the journal mode and raises the change counter, which makes readers drop their page caches.
func (c *Copy) countChange(change func() error, mode byte) error {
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
	copy(header[journalMode:], []byte{mode, mode})
	binary.BigEndian.PutUint32(header[changeCounter:], c.counter)
	binary.BigEndian.PutUint32(header[validFor:], c.counter)
	_, err := c.f.WriteAt(header[:], 0)
	return err
}

// InUse reports whether a connection has a WAL-mode database open.
func InUse(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	probe := unix.Flock_t{Type: unix.F_WRLCK, Start: sharedFirst, Len: sharedSize}
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &probe) != nil || probe.Type != unix.F_UNLCK
}

// HasDeletedWAL reports whether a connection uses a WAL that no longer has a name. It saves those
// commits when it closes, unless another connection has begun a new WAL.
func HasDeletedWAL(path string) bool {
	if _, err := os.Lstat(path + "-wal"); !errors.Is(err, os.ErrNotExist) || !InUse(path) {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	const walMode = 2
	var mode [1]byte
	_, err = f.ReadAt(mode[:], journalMode)
	return err == nil && mode[0] == walMode
}

// HasWriter is InUse without read-only connections. Where it cannot tell them apart, they count.
func HasWriter(path string) bool {
	if !InUse(path) {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return true
	}
	defer f.Close()
	// The kernel grants a read lease only if no process has the file open for writing.
	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_RDLCK)
	return err != nil
}

// VerifyLTX checks that file is the complete, undamaged increment txid.
func VerifyLTX(file *io.SectionReader, txid uint64) error {
	_, err := ltxfile.Read(io.NewSectionReader(file, 0, file.Size()), txid, txid, nil)
	return err
}
