package dbfile

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// SQLite reads the first page at the start of each transaction, and refuses to write to a file whose write version
// it does not know. A seal is such a version. It holds for every connection and every user, also after holdfast has ended.
// A connection that has read it stays read-only. SQL cannot remove it, so both changes are made without SQLite.

// Content says what is at a database's path.
type Content int

// The contents.
const (
	Missing  Content = iota
	Empty            // a file of no bytes, as a connection creates it
	Unknown          // not a database
	Writable         // a database
	Sealed           // a database that refuses writes
)

// ReadContent looks at a file with its WAL, and takes no lock. The database must not be open in this process.
func ReadContent(path string) (Content, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Missing, nil
	} else if err != nil {
		return Unknown, err
	}
	defer f.Close()
	page, err := readFirstPage(f, path, WALPosition{})
	return page.content(), err
}

// firstPage is the current version of a database's first page.
type firstPage struct {
	data []byte // only its start if the WAL has no commits
	wal  committedPages
}

func (p firstPage) content() Content {
	switch {
	case len(p.data) == 0:
		return Empty
	case !hasMagic(p.data):
		return Unknown
	case versions(p.data[writeVersion:]).isSealed():
		return Sealed
	}
	return Writable
}

// readFirstPage reads the WAL up to end, or as far as SQLite would recover it if end is not in it.
func readFirstPage(database *os.File, path string, end WALPosition) (p firstPage, err error) {
	p.data = make([]byte, blockSize)
	n, err := database.ReadAt(p.data, 0)
	p.data = p.data[:n]
	if n == 0 || unlessEOF(err) != nil || !hasWAL(path) { // SQLite deletes the WAL of an empty file
		return p, unlessEOF(err)
	}
	wal, err := os.Open(path + "-wal")
	if errors.Is(err, fs.ErrNotExist) {
		return readFirstPage(database, path, end) // its last connection has just closed
	} else if err != nil {
		return p, err
	}
	defer wal.Close()
	p.wal = readCommittedPages(wal, end)
	if p.wal.count == 0 {
		return p, p.wal.err
	}
	p.data = make([]byte, p.wal.size)
	if offset, inWAL := p.wal.offsets[1]; inWAL {
		_, err = wal.ReadAt(p.data, offset)
	} else {
		_, err = database.ReadAt(p.data, 0)
	}
	return p, unlessEOF(err)
}

// WriteLock keeps every connection to a database from writing. Reads go on, unless there was no connection.
type WriteLock struct {
	path  string
	main  *os.File
	index *os.File // nil while the whole file is locked
	held  bool

	connected bool // this process has a connection
}

// OpenWriteLock does not lock yet. The database must not be open in this process.
func OpenWriteLock(path string) (*WriteLock, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	return &WriteLock{path: path, main: f}, nil
}

// OpenWriteLock is the function of that name for a database that is open. The lock must be closed after the connection.
func (d *DB) OpenWriteLock() (*WriteLock, error) {
	l, err := OpenWriteLock(d.path)
	if err == nil {
		l.connected = true
	}
	return l, err
}

// Acquire returns ErrLocked if a transaction is in the way for longer than patience. It may be called again.
func (l *WriteLock) Acquire(patience time.Duration) error {
	if l.held {
		return nil
	}
	err := retryBusy(patience, l.try)
	l.held = err == nil
	return explainWriter(l.path, l.index, err)
}

func (l *WriteLock) try() (err error) {
	if l.index == nil && !l.connected && !l.hasWALConnections() {
		return l.lockWhole()
	}
	if err := shareFile(l.main); err != nil {
		return err
	}
	if l.index == nil {
		if l.index, err = openJournal(l.main, "-shm"); err != nil {
			return err
		}
	}
	if err := joinIndex(l.index, l.path); err != nil {
		return err
	}
	return seizeWriteLock(l.index, unix.F_WRLCK)
}

// hasWALConnections tells connections that keep their shared lock from readers in rollback mode, which end by themselves.
func (l *WriteLock) hasWALConnections() bool {
	if !conflicts(l.main, sharedFirst, sharedSize) {
		return false
	}
	if readVersions(l.main)[1] == walMode || hasWAL(l.path) {
		return true
	}
	used := indexIsUsed(l.path) // a copy in rollback mode has overwritten their file
	return used
}

// lockWhole also disconnects the users of the WAL index. They have no lock on this file, so theirs was replaced.
func (l *WriteLock) lockWhole() error {
	if err := lockFile(l.main); err != nil {
		return err
	}
	if indexIsUsed(l.path) {
		return Disconnect(l.path)
	}
	return nil
}

// InPlace reports whether the path still names the locked file.
func (l *WriteLock) InPlace() bool { return isOpenAt(l.main, l.path) }

// Close releases the lock. It may be called again.
func (l *WriteLock) Close() {
	_ = l.index.Close()
	_ = l.main.Close()
}

// Seal durably makes a locked database read-only, and returns its last commit: zero if the WAL has none.
// It leaves the WAL's commits where they are, and the file's Stamp as it is.
func (l *WriteLock) Seal() (WALPosition, error) { return l.setVersions(sealedVersions) }

// Unseal durably makes a locked database writable for the connections that have not read its seal.
func (l *WriteLock) Unseal() error {
	_, err := l.setVersions(writableVersions)
	return err
}

func (l *WriteLock) setVersions(v versions) (end WALPosition, err error) {
	if !l.held {
		return end, fmt.Errorf("%s is not locked", l.path)
	}
	if l.index != nil { // as for its users, a commit that the index lacks does not count
		header, _, err := peekIndexHeader(l.index)
		if err != nil {
			return end, err
		}
		end = header.end()
	}
	page, err := readFirstPage(l.main, l.path, end)
	switch content := page.content(); {
	case err != nil:
		return WALPosition{}, err
	case content != Writable && content != Sealed:
		return WALPosition{}, fmt.Errorf("%s is %w: check the path", l.path, ErrNotDatabase)
	case page.wal.count == 0:
		return WALPosition{}, l.changeFile(page.data, v)
	}
	return page.wal.end, l.changeWAL(page, v)
}

// changeFile is for a database whose WAL has no commits.
func (l *WriteLock) changeFile(header []byte, v versions) error {
	if l.index != nil {
		if err := invalidateIndex(l.index); err != nil {
			return err
		}
	}
	err := l.writeHeader(header, v)
	if l.index != nil {
		err = errors.Join(err, resetIndex(l.index))
	}
	return err
}

// writeHeader changes the versions in the file itself, and keeps its time of modification.
func (l *WriteLock) writeHeader(header []byte, v versions) error {
	info, err := l.main.Stat()
	if err != nil {
		return err
	}
	header = bytes.Clone(header[:headerSize])
	if header[readVersion] != walMode { // a reader in rollback mode keeps its page cache while the counter is unchanged
		setChangeCounter(header, be32(header[changeCounter:])+1)
	}
	copy(header[writeVersion:], v[:])
	if _, err := l.main.WriteAt(header, 0); err != nil {
		return err
	}
	_ = os.Chtimes(l.path, time.Time{}, info.ModTime()) // without it, the next start uploads a snapshot
	return l.main.Sync()
}

// changeWAL appends a commit of the first page. It never restarts the WAL, so Litestream can continue in it.
func (l *WriteLock) changeWAL(page firstPage, v versions) error {
	wal, err := os.OpenFile(l.path+"-wal", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer wal.Close()
	copy(page.data[writeVersion:], v[:])
	frame, offset := page.wal.commitFrame(page.data)
	if _, err := wal.WriteAt(frame, offset); err != nil {
		return err
	}
	if err := wal.Sync(); err != nil {
		return err
	}
	if l.index != nil {
		if err := invalidateIndex(l.index); err != nil {
			return err
		}
	}
	if v.isSealed() || !readVersions(l.main).isSealed() {
		return nil
	}
	return l.unsealCheckpointed()
}

// unsealCheckpointed removes a seal that a checkpoint has copied into the file, where a snapshot or a copy could find it.
func (l *WriteLock) unsealCheckpointed() error {
	info, err := l.main.Stat()
	if err != nil {
		return err
	}
	if _, err := l.main.WriteAt(writableVersions[:], writeVersion); err != nil {
		return err
	}
	_ = os.Chtimes(l.path, time.Time{}, info.ModTime()) // see writeHeader
	return nil
}
