package dbfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
)

// ErrMissedCommits means that SQLite has reused the WAL before a Tail had read all its commits.
var ErrMissedCommits = errors.New("the WAL was reused before all its commits were read")

// ErrNoCommit means that the WAL is empty, so that no position in it names the database's state.
var ErrNoCommit = errors.New("the WAL has no commit yet")

// errMoved means that the WAL has changed during a read.
var errMoved = errors.New("the WAL has changed during a read")

const maxRereads = 10

// Change describes one or more whole commits. Its pages turn any state from From to To into the state at To.
type Change struct {
	From, To WALPosition
	Pages    uint32 // of the database afterwards
	Whole    bool   // it has every page, and From is zero
}

// Sink receives the changes that a Tail reads.
type Sink interface {
	// Begin discards the pages of a change that was not finished.
	Begin()
	// Page may be called again for a page, and for one beyond the final size. data is valid only during the call.
	Page(number uint32, data []byte) error
	Finish(Change) error
	// Undo withdraws the last finished change, which was offered and has then failed.
	Undo() error
}

// Tail reads each commit of a database from its WAL, and takes no lock. It is not safe for concurrent use.
//
// Close drops the POSIX locks of this process, so it must follow that of any DB on the same files.
type Tail struct {
	path             string
	main, wal, index *os.File
	renamed          []*os.File
	pageSize         int64
	buffer           []byte

	last    WALPosition // the end of the last commit that was read, and that other connections can see
	at      WALPosition // last, or the start of a later WAL without commits
	commits uint32      // SQLite's count at that position
	offer   *offer      // a commit that was read before its last frame was written
	busy    bool        // a commit may have been under way since the Tail was opened
}

// offer is a commit that is about to be written.
type offer struct {
	end WALPosition
	pageSums
}

// NewTail returns the Tail of a database in WAL mode. The caller must call Open, and in the end Close.
func NewTail(path string) *Tail { return &Tail{path: path} }

// Open opens the files that are at the database's paths now. Skip or SendWhole must follow.
func (t *Tail) Open() (err error) {
	for suffix, f := range map[string]**os.File{"": &t.main, "-wal": &t.wal, "-shm": &t.index} {
		if isOpenAt(*f, t.path+suffix) {
			continue
		}
		t.release(f)
		if *f, err = os.Open(t.path + suffix); err != nil {
			return err
		}
	}
	return nil
}

// release closes a file that was deleted. One that was renamed may be open in a DB.
func (t *Tail) release(f **os.File) {
	if info, err := (*f).Stat(); err == nil && info.Sys().(*syscall.Stat_t).Nlink > 0 {
		t.renamed = append(t.renamed, *f)
	} else {
		_ = (*f).Close()
	}
	*f = nil
}

// Release closes the files that were deleted. It reports whether that leaves nothing for Close.
func (t *Tail) Release() bool {
	t.release(&t.main)
	t.release(&t.wal)
	t.release(&t.index)
	return len(t.renamed) == 0
}

// Close closes the files.
func (t *Tail) Close() {
	for _, f := range append(t.renamed, t.index, t.wal, t.main) {
		_ = f.Close()
	}
}

// InPlace reports whether the paths still name the files that the Tail reads.
func (t *Tail) InPlace() bool {
	return isOpenAt(t.main, t.path) && isOpenAt(t.index, t.path+"-shm") && isOpenAt(t.wal, t.path+"-wal")
}

// WAL returns the WAL file, for its identity and for a flush.
func (t *Tail) WAL() *os.File { return t.wal }

// Skip has the Tail continue after the commits so far. It returns ErrNoCommit if the WAL has none.
func (t *Tail) Skip() error {
	t.busy = conflicts(t.index, writeLock, 1) // first, so that the index shows a commit that ends meanwhile
	if err := t.start(); err != nil {
		return err
	}
	if t.at.Frames == 0 {
		return ErrNoCommit
	}
	next, _ := t.readFrameHeader(t.at.Frames) // a transaction that has written nothing has none
	t.busy = t.busy && next.salt() == t.at.Salt
	return nil
}

// SendWhole sends every page of the database, and has the Tail continue from there.
func (t *Tail) SendWhole(sink Sink) error {
	for range maxRereads {
		if err := t.sendWhole(sink); !errors.Is(err, errMoved) {
			return err
		}
	}
	return ErrMissedCommits
}

func (t *Tail) sendWhole(sink Sink) error {
	t.busy = false
	if err := t.start(); err != nil {
		return err
	}
	info, err := t.main.Stat()
	if err != nil {
		return err
	}
	all := make([]uint32, info.Size()/t.pageSize)
	for i := range all {
		all[i] = uint32(i + 1)
	}
	return t.sendAfterRestart(all, Change{To: t.at, Whole: true}, sink)
}

func (t *Tail) start() error {
	h, err := readIndexHeader(t.index)
	if err != nil {
		return err
	}
	var header [headerSize]byte
	if _, err := t.main.ReadAt(header[:], 0); err != nil {
		return fmt.Errorf("read the header of %s: %w", t.path, err)
	}
	t.pageSize = pageSizeOf(header[:])
	if t.pageSize < blockSize || t.pageSize&(t.pageSize-1) != 0 {
		return fmt.Errorf("%s is %w", t.path, ErrNotDatabase)
	}
	t.last, t.at, t.commits, t.offer = h.end(), h.end(), h.commits(), nil
	return nil
}

// Settled reports whether other connections can see every commit that was sent, and none that was under way at the start is missing.
func (t *Tail) Settled() bool { return t.offer == nil && !t.busy }

// Started reports whether the commit that was under way at the start has been read, or has failed.
func (t *Tail) Started() bool { return !t.busy }

// Poll sends the commits that other connections can see and that were not sent yet.
func (t *Tail) Poll(sink Sink) error {
	idle := !t.Settled() && !conflicts(t.index, writeLock, 1)
	return t.catchUp(sink, idle)
}

// catchUp is Poll. idle says that no commit was under way just before.
func (t *Tail) catchUp(sink Sink, idle bool) error {
	for range maxRereads {
		h, valid, err := peekIndexHeader(t.index)
		if err != nil || !valid { // a writer is updating it
			return err
		}
		found, err := t.advance(h, sink, idle)
		if !errors.Is(err, errMoved) {
			t.busy = t.busy && !idle && !found
			return err
		}
	}
	return ErrMissedCommits
}

// advance sends what lies between the Tail and the index header h.
func (t *Tail) advance(h indexHeader, sink Sink, idle bool) (found bool, err error) {
	end := h.end()
	restarted := end.Salt != t.at.Salt && (t.offer == nil || end.Salt != t.offer.end.Salt)
	if restarted {
		return t.crossRestart(h, sink)
	}
	if t.offer != nil && end.Frames == t.at.Frames && !idle {
		return false, nil
	}
	if t.offer != nil {
		if err := t.resolveOffer(end, sink); err != nil {
			return false, err
		}
	}
	if end.Frames < t.at.Frames {
		return false, ErrMissedCommits
	}
	found = end.Frames > t.at.Frames
	if found {
		sink.Begin()
		size, err := t.eachFrame(t.at.Frames, end.Frames, sink.Page)
		if err := t.requireSalt(end.Salt, err); err != nil {
			return false, err
		}
		if err := sink.Finish(Change{From: t.last, To: end, Pages: size}); err != nil {
			return false, err
		}
		t.last = end
	}
	t.at, t.commits = end, h.commits()
	return found, nil
}

// resolveOffer finds out whether the offered commit is the one in the WAL, which now ends at end.
func (t *Tail) resolveOffer(end WALPosition, sink Sink) error {
	if end.Includes(t.offer.end) {
		var written pageSums
		size, err := t.eachFrame(t.at.Frames, t.offer.end.Frames, written.add)
		if err := t.requireSalt(end.Salt, err); err != nil {
			return err
		}
		if size > 0 && written.equal(t.offer.pageSums) {
			t.last, t.at, t.commits, t.offer = t.offer.end, t.offer.end, t.commits+1, nil
			return nil
		}
	}
	t.offer = nil
	return sink.Undo()
}

// crossRestart sends the rest of the last WAL together with the commits of the new one. SQLite reuses a WAL only
// after it has copied every commit into the file. So the file has the right contents for any page that is in doubt.
func (t *Tail) crossRestart(h indexHeader, sink Sink) (found bool, err error) {
	end := h.end()
	later, err := t.countCommits(end.Frames)
	if err := t.requireSalt(end.Salt, err); err != nil {
		return false, err
	}
	unread := int(int32(h.commits()-t.commits)) - later
	pages, left := t.leftovers(unread)
	offered := 0
	if t.offer != nil {
		pages, offered = append(pages, t.offer.numbers...), 1
	}
	// The new WAL may have overwritten or truncated the offered commit, which the file then proves.
	accounted := left >= unread || unread == offered && t.fileHas(t.offer.pageSums)
	if unread < 0 || !accounted {
		return false, t.requireSalt(end.Salt, ErrMissedCommits)
	}
	if len(pages) > 0 || end.Frames > 0 {
		if err := t.sendAfterRestart(pages, Change{From: t.last, To: end}, sink); err != nil {
			return false, err
		}
		t.last = end
	}
	t.at, t.commits, t.offer = end, h.commits(), nil
	return later > 0 || unread > offered, nil
}

// sendAfterRestart sends some pages of the file, and then the WAL up to c.To.
func (t *Tail) sendAfterRestart(pages []uint32, c Change, sink Sink) error {
	sink.Begin()
	info, err := t.main.Stat()
	if err != nil {
		return err
	}
	page := make([]byte, t.pageSize)
	for _, number := range pages {
		if _, err := t.main.ReadAt(page, int64(number-1)*t.pageSize); errors.Is(err, io.EOF) { // the file has shrunk
			continue
		} else if err != nil {
			return err
		}
		if err := sink.Page(number, page); err != nil {
			return err
		}
	}
	c.Pages = uint32(info.Size() / t.pageSize)
	if c.To.Frames > 0 {
		c.Pages, err = t.eachFrame(0, c.To.Frames, sink.Page)
	}
	if err := t.requireEnd(c.To, err); err != nil {
		return err
	}
	return sink.Finish(c)
}

// Offer is called before a writer, which has the write lock, writes the page at offset. If that page ends a commit,
// Offer sends the commit and reports true. page returns its contents.
func (t *Tail) Offer(offset, size int64, page func() ([]byte, error), sink Sink) (isCommit bool, err error) {
	frame := (offset - walHeaderSize) / (t.pageSize + frameHeaderSize)
	if size != t.pageSize || offset != t.frameOffset(frame)+frameHeaderSize {
		return false, nil
	}
	last, err := t.readFrameHeader(frame)
	if err != nil || last.size() == 0 && frame > 0 { // after the first frame, the rest of the last WAL is overwritten
		return false, unlessEOF(err)
	}
	if err := t.catchUp(sink, true); err != nil || last.size() == 0 || frame < t.at.Frames {
		return false, err
	}
	first, err := t.readFrameHeader(t.at.Frames)
	if err != nil {
		return false, err
	}
	data, err := page()
	if err != nil {
		return false, err
	}
	var header [walHeaderSize]byte // the index has the salt of a new WAL only after its first commit
	if _, err := t.wal.ReadAt(header[:], 0); err != nil {
		return false, err
	}
	o := &offer{end: WALPosition{binary.BigEndian.Uint64(header[16:]), frame + 1}}
	send := func(number uint32, data []byte) error {
		_ = o.add(number, data)
		return sink.Page(number, data)
	}
	sink.Begin()
	if _, err := t.eachFrame(t.at.Frames, frame, send); err != nil {
		return false, err
	}
	if err := send(last.number(), data); err != nil {
		return false, err
	}
	// If the writer was killed meanwhile, the next one has begun with this header.
	if again, err := t.readFrameHeader(t.at.Frames); err != nil || !bytes.Equal(again[:], first[:]) {
		return false, unlessEOF(err)
	}
	if err := sink.Finish(Change{From: t.last, To: o.end, Pages: last.size()}); err != nil {
		return false, err
	}
	t.offer = o
	return true, nil
}

// requireSalt returns errMoved if the WAL was reused, and otherwise the error of the read before.
func (t *Tail) requireSalt(salt uint64, read error) error {
	h, err := readIndexHeader(t.index)
	if err == nil && h.end().Salt != salt {
		return errMoved
	}
	return errors.Join(read, err)
}

// requireEnd is requireSalt after a read of the database file, which a checkpoint of later commits may have changed.
func (t *Tail) requireEnd(end WALPosition, read error) error {
	var attempted [4]byte
	if _, err := t.index.ReadAt(attempted[:], indexAttempted); err == nil && int64(binary.NativeEndian.Uint32(attempted[:])) > end.Frames {
		return errMoved
	}
	return t.requireSalt(end.Salt, read)
}
