package commitlog

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const (
	// Segments are filled with zeros and used again, because a flush that changes no file size is several times faster.
	firstSegment   = 256 << 10
	largestSegment = 4 << 20
	spareSegments  = 4
)

// Log is a standby's log, open for writing. It is not safe for concurrent use.
type Log struct {
	ID string

	dir      string
	segments []*segment // in use, oldest first
	spare    []*segment
	created  int

	mark, flushedMark uint64 // the Covered of the last mark that was appended, and of the last durable one
}

type segment struct {
	*os.File
	size, used int64
	last       uint64 // the sequence number of its last record
	unfilled   bool   // it was begun amid a large change, for which zeros would double the writes
}

// Create replaces any log in dir with an empty one.
func Create(dir, id string) (*Log, error) {
	if err := Remove(dir); err != nil {
		return nil, err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	if err := atomicfile.SyncDir(filepath.Dir(dir)); err != nil {
		return nil, err
	}
	l := &Log{ID: id, dir: dir}
	if err := l.roll(false); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// Reopen continues the log in dir, whose last record it returns. Every record is then durable.
func Reopen(dir, id string) (_ *Log, last uint64, err error) {
	names, err := os.ReadDir(dir)
	if err != nil {
		return nil, 0, err
	}
	l := &Log{ID: id, dir: dir}
	defer func() {
		if err != nil {
			l.Close()
		}
	}()
	for _, name := range names {
		number, notSegment := strconv.Atoi(name.Name())
		if notSegment != nil {
			continue
		}
		l.created = max(l.created, number+1)
		if err := l.adopt(filepath.Join(dir, name.Name())); err != nil {
			return nil, 0, fmt.Errorf("read the commit log: %w", err)
		}
	}
	slices.SortFunc(l.segments, func(a, b *segment) int { return cmp.Compare(a.last, b.last) })
	if len(l.segments) > 0 {
		last = l.current().last
	}
	return l, last, l.roll(false)
}

// adopt treats a segment as full. It removes one without records, whose creation may have been cut short.
func (l *Log) adopt(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	run, err := scanSegment(f, l.ID)
	if err == nil && len(run) == 0 {
		err = os.Remove(path)
	}
	if err != nil || len(run) == 0 {
		return errors.Join(err, f.Close())
	}
	s := &segment{File: f, last: run[len(run)-1].Sequence}
	l.segments = append(l.segments, s)
	if s.size, err = f.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	return f.Sync()
}

// Remove deletes the log in dir, if there is one.
func Remove(dir string) error {
	files, _ := os.ReadDir(dir) // the last step reports a failure
	for _, f := range files {
		if err := os.Remove(filepath.Join(dir, f.Name())); err != nil {
			return err
		}
	}
	if err := os.Remove(dir); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// Keep moves the log in dir aside under a label, in place of an earlier one with that label, and returns its path.
func Keep(dir, label string) (kept string, err error) {
	kept = dir + "." + label
	if err := RemoveTicket(dir); err != nil {
		return kept, err
	}
	if err := Remove(kept); err != nil {
		return kept, err
	}
	if err := os.Rename(dir, kept); err != nil {
		return kept, err
	}
	return kept, atomicfile.SyncDir(filepath.Dir(dir))
}

// Close leaves the files.
func (l *Log) Close() {
	for _, s := range slices.Concat(l.segments, l.spare) {
		_ = s.Close()
	}
}

func (l *Log) current() *segment { return l.segments[len(l.segments)-1] }

// Append adds a record, which is durable after Flush. The log is unusable after an error.
func (l *Log) Append(h Header, encoded []byte) error {
	s := l.current()
	isFull, isSmallChange := s.used+int64(len(encoded)) > s.size, h.First && h.Last
	if (isFull || s.unfilled && isSmallChange) && s.last > 0 {
		if err := l.Flush(); err != nil {
			return err
		}
		if err := l.roll(h.IsPart() && !h.First); err != nil {
			return err
		}
		s = l.current()
	}
	if _, err := s.WriteAt(encoded, s.used); err != nil {
		return err
	}
	if h.IsPart() {
		_ = unix.SyncFileRange(int(s.Fd()), s.used, int64(len(encoded)), unix.SYNC_FILE_RANGE_WRITE) // it only shortens the next flush
	}
	s.used, s.last = s.used+int64(len(encoded)), h.Sequence
	if h.Kind == Mark {
		l.mark = h.Covered
	}
	return nil
}

// Flush makes every record durable.
func (l *Log) Flush() error {
	if err := unix.Fdatasync(int(l.current().Fd())); err != nil {
		return fmt.Errorf("flush %s: %w", l.current().Name(), err)
	}
	l.flushedMark = l.mark
	return nil
}

// roll continues in a spare segment or a new one.
func (l *Log) roll(unfilled bool) error {
	header := []byte(format{version, l.ID}.firstLine())
	if n := len(l.spare) - 1; n >= 0 {
		s := l.spare[n]
		s.used, s.last = int64(len(header)), 0
		l.segments, l.spare = append(l.segments, s), l.spare[:n]
		return nil
	}
	var disk unix.Statfs_t
	if unix.Statfs(l.dir, &disk) == nil && disk.Blocks > 0 && uint64(len(l.segments))*largestSegment > disk.Bavail*uint64(disk.Bsize) {
		return fmt.Errorf("%w: the log may take half of the free space, and the bucket lacks what it holds", unix.ENOSPC)
	}
	f, err := os.OpenFile(filepath.Join(l.dir, fmt.Sprint(l.created)), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	s := &segment{File: f, size: min(int64(firstSegment)<<min(l.created, 8), largestSegment), used: int64(len(header)), unfilled: unfilled}
	l.segments, l.created = append(l.segments, s), l.created+1
	if err := s.begin(header); err != nil {
		return err
	}
	return atomicfile.SyncDir(l.dir)
}

// begin writes a new segment's header and its zeros.
func (s *segment) begin(header []byte) error {
	if s.unfilled {
		_, err := s.Write(header)
		return err
	}
	block := make([]byte, 4096) // larger writes would leave large folios in the page cache, each of which a flush writes whole
	copy(block, header)
	for range s.size / int64(len(block)) {
		if _, err := s.Write(block); err != nil {
			return err
		}
		clear(block)
	}
	return s.Sync()
}

// Trim frees the segments that have no record after covered, as far as a flushed mark covers them too.
func (l *Log) Trim(covered uint64) {
	covered = min(covered, l.flushedMark)
	for len(l.segments) > 1 && l.segments[0].last <= covered {
		s := l.segments[0]
		l.segments = l.segments[1:]
		if len(l.spare) < spareSegments && !s.unfilled {
			l.spare = append(l.spare, s)
			continue
		}
		_ = s.Close()
		_ = os.Remove(s.Name()) // otherwise the next log removes it
	}
}
