package gate

import (
	"encoding/binary"
	"fmt"
	"maps"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

const (
	// sweepPeriod bounds how long the sieve keeps a deleted WAL's space, or the memory of a thread whose ID may be reused.
	sweepPeriod = time.Second
	// maxWrite is the size of the largest write to a WAL that the gate inspects.
	maxWrite = 256 << 20
)

// sieve finds the trapped writes that the WAL's format shows to end no commit, so that they cost no more than a look.
// It opens only WALs, on which SQLite takes no lock that closing one could drop.
type sieve struct {
	wals     map[FileID]*wal
	memories map[uint32]int // descriptors of /proc/THREAD/mem
	swept    time.Time
}

// wal is a WAL that was written lately.
type wal struct {
	fd   int
	used bool // since the last sweep

	last     span  // the previous write
	appendAt int64 // the end of the last frame whose header and page were written one after the other
}

type span struct{ offset, size int64 }

func (s span) end() int64     { return s.offset + s.size }
func (s span) isHeader() bool { return s.size == frameHeader }
func (s span) isPage() bool   { return s.size >= minPage && s.size <= maxPage && s.size&(s.size-1) == 0 }

// examine describes a write, and reports whether it matters to an Admit.
func (s *sieve) examine(c caller) (w Write, matters bool, err error) {
	if w.File, err = c.file(); err != nil {
		return w, false, err
	}
	w.Offset = int64(c.arguments[3])
	file, err := s.walOf(c, w.File)
	if err != nil || file == nil && w.Offset != 0 {
		return w, false, err
	}
	buffers, size, err := c.buffers()
	if err != nil {
		return w, false, err
	}
	at := span{w.Offset, size}
	if file != nil {
		w.Completes = file.completes(at)
	}
	switch {
	case file == nil && !at.isPage(), file != nil && at.isPage() && file.passesPage(at):
		return w, false, nil
	case size > maxWrite:
		return w, false, fmt.Errorf("process %d writes over %d MB to a WAL in one call", c.thread, maxWrite>>20)
	}
	if w.Data, err = c.read(buffers...); err != nil {
		return w, false, err
	}
	if file != nil && (at.isHeader() && file.passes(at.offset, w.Data) || mutation.GateMissesCommits.Active()) {
		return w, false, nil
	}
	w.Path, err = c.path()
	return w, true, err
}

// walOf returns nil if the caller writes to another kind of file.
func (s *sieve) walOf(c caller, id FileID) (*wal, error) {
	if s.wals[id] == nil {
		path, err := c.path()
		if err != nil || !strings.HasSuffix(strings.TrimSuffix(path, " (deleted)"), "-wal") {
			return nil, err
		}
		fd, err := c.open(c.descriptor())
		if err != nil {
			return nil, err
		}
		if s.wals == nil {
			s.wals = map[FileID]*wal{}
		}
		s.wals[id] = &wal{fd: fd}
	}
	s.wals[id].used = true
	return s.wals[id], nil
}

// completes records a write, and reports whether its frame is then known to be whole. A page before
// its header counts only in an append, because a page alone may also replace that of an earlier frame.
func (f *wal) completes(at span) (whole bool) {
	last := f.last
	f.last = at
	switch {
	case at.isPage():
		if whole = last.isHeader() && last.end() == at.offset; whole {
			f.appendAt = at.end()
		}
	case at.isHeader():
		if last.isPage() && at.end() == last.offset {
			whole, f.appendAt = at.offset == f.appendAt, last.end()
		}
	default:
		whole, f.appendAt = true, at.end()
	}
	return whole
}

// passesPage is passes for the header that the file has before a page.
func (f *wal) passesPage(at span) bool {
	var header [frameHeader]byte // zero beyond the end of the file
	_, err := unix.Pread(f.fd, header[:], at.offset-frameHeader)
	return err == nil && f.passes(at.offset-frameHeader, header[:])
}

// passes reports whether the frame at offset is known not to end a commit, if it has this header.
// The first frame never passes, because it begins to overwrite the commits of the last WAL.
func (f *wal) passes(offset int64, header []byte) bool {
	const sizeField, saltField, walSaltField = 4, 8, 16
	if offset <= walHeader {
		return false
	}
	if binary.BigEndian.Uint32(header[sizeField:]) == 0 {
		return true
	}
	var walSalt [8]byte
	salt := [8]byte(header[saltField:])
	return readFull(f.fd, walSalt[:], walSaltField) == nil && salt != walSalt && salt != [8]byte{}
}

func (s *sieve) keepMemory(thread uint32, fd int) {
	if old, isOpen := s.memories[thread]; isOpen {
		_ = unix.Close(old)
	} else if s.memories == nil {
		s.memories = map[uint32]int{}
	}
	s.memories[thread] = fd
}

// sweep closes the memories, and the WALs that were not written since the last sweep.
func (s *sieve) sweep() {
	if time.Since(s.swept) < sweepPeriod {
		return
	}
	s.swept = time.Now()
	s.closeUnused()
}

func (s *sieve) closeUnused() {
	for _, fd := range s.memories {
		_ = unix.Close(fd)
	}
	clear(s.memories)
	maps.DeleteFunc(s.wals, func(_ FileID, f *wal) (unused bool) {
		if unused = !f.used; unused {
			_ = unix.Close(f.fd)
		}
		f.used = false
		return unused
	})
}

func (s *sieve) close() {
	s.closeUnused()
	s.closeUnused() // now none is used
}
