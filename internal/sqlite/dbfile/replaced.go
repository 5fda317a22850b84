package dbfile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file deals with another database that has taken the path of an open one. This connection keeps the old WAL alive,
// and SQLite would apply that to the new file.

// ErrMixed means that a program has used the new file with the old file's WAL.
var ErrMixed = errors.New("a program has moved commits of the old database into it")

// HasSuccessor reports whether another file is at the path, or other contents are in the file.
func (d *DB) HasSuccessor() bool {
	info, err := os.Stat(d.path)
	return err == nil && (!d.Is(info) || d.IsOverwrittenNow())
}

// OtherUsers returns the processes that have a connection with this WAL, apart from this one and those in ours. It may miss one.
func (d *DB) OtherUsers(ours ...int) (pids []int) {
	d.indexMu.Lock()
	index, err := d.index.Stat()
	d.indexMu.Unlock()
	if err != nil {
		return nil
	}
	for l := range posixLocks(ReadLockTable()[inode(index)]) {
		if l.pid != os.Getpid() && !slices.Contains(ours, l.pid) {
			pids = append(pids, l.pid)
		}
	}
	return pids
}

// Detach takes the WAL away from the path, so that later connections see the successor alone. It returns the old database's last commit.
//
// A connection that was quicker would checkpoint into the successor when it closes. If there may be one, a lock prevents that
// until ReleaseSuccessor, and isInUse is true.
func (d *DB) Detach(mayBeUsed bool) (end WALPosition, isInUse bool) {
	d.RemoveJournals()
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	if header, err := readIndexHeader(d.index); err == nil {
		end = header.end()
	}
	if !mayBeUsed || isAt(d.file, d.path) { // this connection has such a lock on its own file
		return end, false
	}
	f, err := os.Open(d.path)
	if err != nil {
		return end, false
	}
	d.successor = f
	if !conflicts(f, sharedFirst, sharedSize) {
		return end, false
	}
	_ = shareFile(f) // otherwise it is closing just now, which ReleaseSuccessor finds out
	return end, true
}

// SuccessorState reports whether the successor begins like a database, and whether it has all the pages that its header counts.
func (d *DB) SuccessorState() (isDatabase, isWhole bool) {
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	if !isAt(d.file, d.path) {
		isDatabase, err := Sniff(d.path)
		return isDatabase, err == nil
	}
	var header [headerSize]byte
	info, err := d.main.Stat()
	if err != nil {
		return false, false
	}
	if _, err := d.main.ReadAt(header[:], 0); err != nil || !hasMagic(header[:]) {
		return false, false
	}
	return true, info.Size() >= pageSizeOf(header[:])*int64(be32(header[28:]))
}

// SuccessorIsNewer reports whether the successor may have been created after this file had left the path.
func (d *DB) SuccessorIsNewer() bool {
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	old, err := d.main.Stat()
	if err != nil || isAt(d.file, d.path) {
		return false
	}
	var next unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, d.path, 0, unix.STATX_BTIME, &next) != nil || next.Mask&unix.STATX_BTIME == 0 {
		return true
	}
	return next.Btime.Sec*1e9+int64(next.Btime.Nsec) >= old.Sys().(*syscall.Stat_t).Ctim.Nano()
}

// ReleaseSuccessor follows the end of every other connection, and lets this process open the successor.
// It returns ErrMixed if a checkpoint of the old WAL has gone there.
func (d *DB) ReleaseSuccessor() error {
	if isAt(d.file, d.path) {
		d.closeConnection()
		return nil
	}
	d.indexMu.Lock()
	_ = d.successor.Close()
	d.indexMu.Unlock()
	d.watchMu.Lock()
	defer d.watchMu.Unlock()
	if state, _ := d.checkpointState(); d.lacksCheckpoint(state) {
		return ErrMixed
	}
	return nil
}

// lacksCheckpoint reports whether the file differs from the last frames that a checkpoint has moved into it. The caller holds d.watchMu.
// A checkpoint leaves out each page that has a later frame, and each beyond the end of the database.
func (d *DB) lacksCheckpoint(state checkpointState) bool {
	const mostCompared, mostScanned = 8, 4096
	header, valid, _ := peekIndexHeader(d.index)
	end := header.end()
	var start [walHeaderSize]byte
	if _, err := d.wal.ReadAt(start[:], 0); err != nil || !valid || end.Salt != state.salt || state.backfill == 0 {
		return false
	}
	pageSize := int64(be32(start[8:]))
	frame, page, later := make([]byte, frameHeaderSize+pageSize), make([]byte, pageSize), map[uint32]bool{}
	var differs bool
	pages := header.word(indexPages) // the least size since the frame
	for n, compared := end.Frames, 0; n > max(end.Frames-mostScanned, 0) && compared < mostCompared; n-- {
		offset := walHeaderSize + (n-1)*int64(len(frame))
		if _, err := d.wal.ReadAt(frame[:frameHeaderSize], offset); err != nil {
			return false
		}
		number := be32(frame)
		pages = min(pages, cmp.Or(be32(frame[4:]), pages))
		isLast := !later[number]
		later[number] = true
		if !isLast || n > int64(state.backfill) || number > pages {
			continue
		}
		if _, err := d.wal.ReadAt(frame, offset); err != nil {
			return false
		}
		_, err := d.main.ReadAt(page, int64(number-1)*pageSize)
		differs, compared = differs || errors.Is(err, io.EOF) || err == nil && !bytes.Equal(page, frame[frameHeaderSize:]), compared+1
	}
	after, idle := d.checkpointState()
	return differs && idle && after == state
}

// OldFile returns the old database without its WAL, or nil if that was overwritten.
func (d *DB) OldFile() io.Reader {
	if d.Overwritten() {
		return nil
	}
	return io.NewSectionReader(d.main, 0, 1<<62)
}

// OldWAL returns the old database's WAL up to a commit.
func (d *DB) OldWAL(end WALPosition) (io.Reader, error) {
	var start [walHeaderSize]byte
	if _, err := d.wal.ReadAt(start[:], 0); err != nil && end.Frames > 0 {
		return nil, fmt.Errorf("read the WAL of %s: %w", d.path, err)
	}
	return io.NewSectionReader(d.wal, 0, walHeaderSize+end.Frames*(frameHeaderSize+int64(be32(start[8:])))), nil
}

// Mode returns the permissions of the connection's file.
func (d *DB) Mode() os.FileMode { return d.file.Mode().Perm() }
