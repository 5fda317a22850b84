package dbfile

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"syscall"
)

// ErrMissedCommits means that SQLite has reused the WAL before a Tail had read all its commits.
var ErrMissedCommits = errors.New("the WAL was reused before all its commits were read")

// ErrNoCommit means that the WAL is empty, so that no position in it names the database's state.
var ErrNoCommit = errors.New("the WAL has no commit yet")

// errMoved means that the WAL has changed during a read.
var errMoved = errors.New("the WAL has changed during a read")

const (
	maxRereads = 10
	// startPolls is for how many polls a transaction that is open at the start may be about to write its commit.
	startPolls = 10
)

// Change turns the database's state at From into that at To. It is one commit, unless it is Whole.
// Its frames are those of To's WAL after From, or all up to To if From is in an earlier WAL.
type Change struct {
	From, To WALPosition
	Pages    uint32 // of the database afterwards
	Whole    bool   // it has every page of the file before its frames, and From is zero

	// Seed is the checksum that the first frame continues, and Sum is that of the last one.
	Seed, Sum WALChecksum
	BigEndian bool
}

// Origin says how a Tail has found a change.
type Origin uint8

// The origins.
const (
	Start    Origin = iota // the change has no page, and only says where the Tail begins
	Offered                // its writer waits for it
	Bypassed               // other connections could see the commit before it was sent
	Other                  // it is Whole, or padding, or was under way at the start
)

// Sink receives the changes that a Tail reads.
type Sink interface {
	// Begin discards the pages of a change that was not finished. The change lacks To, Pages and Sum.
	Begin(Change, Origin)
	// Frame may be called again for a page, and for one beyond the final size. The page is valid only during the call.
	Frame(Frame) error
	Finish(Change) error
	// Undo withdraws the last finished change that still stands. It was offered, and has then failed.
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

	last    WALPosition // the end of the last change that was sent, and that other connections can see
	at      chain       // last, or the start of a later WAL without commits
	commits uint32      // SQLite's count at that position
	offer   *offer      // a commit after at, which was sent before other connections could see it

	// underWay says that a transaction which had the write lock at the start may commit without an Offer.
	underWay bool
	polls    int // since the start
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

func (t *Tail) frames() walReader { return walReader{t.wal, t.pageSize, &t.buffer} }

// Skip has the Tail continue after the commits so far, and sends that position. It returns ErrNoCommit if the WAL has none.
func (t *Tail) Skip(sink Sink) error {
	locked := conflicts(t.index, writeLock, 1) // first, so that the index shows a commit that ends meanwhile
	h, err := t.start()
	if err != nil {
		return err
	}
	if t.at.Frames == 0 {
		return ErrNoCommit
	}
	t.underWay = locked
	start := Change{From: t.last, To: t.last, Pages: h.word(indexPages), Seed: t.at.sum, Sum: t.at.sum, BigEndian: t.at.bigEndian}
	sink.Begin(start, Start)
	return sink.Finish(start)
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

// sendWhole sends the file and then the WAL, which has every page that a checkpoint may be writing.
func (t *Tail) sendWhole(sink Sink) error {
	h, err := t.start()
	if err != nil {
		return err
	}
	end := h.end()
	at, err := t.firstFrame(end)
	if err != nil {
		return t.explain(end, err)
	}
	c := Change{To: end, Whole: true, Seed: at.sum, BigEndian: at.bigEndian}
	sink.Begin(c, Other)
	for page := make([]byte, t.pageSize); ; c.Pages++ {
		if _, err := t.main.ReadAt(page, int64(c.Pages)*t.pageSize); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		if err := sink.Frame(Frame{c.Pages + 1, FromFile, page}); err != nil {
			return err
		}
	}
	err = t.frames().each(0, end.Frames, func(f storedFrame) error {
		if valid, _ := at.extend(f); !valid {
			return ErrBrokenWAL
		}
		c.Pages = f.Size
		return sink.Frame(f.Frame)
	})
	if err := t.requireEnd(end, err); err != nil {
		return err
	}
	t.at, c.Sum = at, at.sum
	return sink.Finish(c)
}

func (t *Tail) start() (indexHeader, error) {
	h, err := readIndexHeader(t.index)
	if err != nil {
		return h, err
	}
	var header [headerSize]byte
	if _, err := t.main.ReadAt(header[:], 0); err != nil {
		return h, fmt.Errorf("read the header of %s: %w", t.path, err)
	}
	t.pageSize = pageSizeOf(header[:])
	if !isPageSize(t.pageSize) {
		return h, fmt.Errorf("%s is %w", t.path, ErrNotDatabase)
	}
	t.last, t.at, t.commits, t.offer, t.underWay, t.polls = h.end(), h.chain(), h.commits(), nil, false, 0
	return h, nil
}

// firstFrame returns the start of the WAL that the index shows to end at end.
func (t *Tail) firstFrame(end WALPosition) (chain, error) {
	if end.Frames == 0 { // its header may not be written yet
		return chain{WALPosition: end}, nil
	}
	start, _, err := readWALHeader(t.wal)
	if err == nil && start.Salt != end.Salt {
		err = ErrBrokenWAL
	}
	return start, err
}

// Settled reports whether other connections can see every commit that was sent, and none that was under way at the start is missing.
func (t *Tail) Settled() bool { return t.offer == nil && !t.underWay }

// Started reports whether the commit that was under way at the start has been read, or has failed.
func (t *Tail) Started() bool { return !t.underWay }

// Poll sends the commits that other connections can see and that were not sent yet.
func (t *Tail) Poll(sink Sink) error {
	idle := !t.Settled() && !conflicts(t.index, writeLock, 1)
	if _, valid, err := peekIndexHeader(t.index); err != nil || !valid { // a writer is updating it
		return err
	}
	if err := t.catchUp(sink); err != nil {
		return err
	}
	t.polls++
	if idle || t.underWay && t.polls > startPolls && !t.hasWrittenFrame() {
		t.underWay = false
	}
	if idle {
		return t.withdraw(sink)
	}
	return nil
}

// hasWrittenFrame reports whether the open transaction may have written to the WAL. An idle console has not.
func (t *Tail) hasWrittenFrame() bool {
	next, _ := t.frames().header(t.at.Frames) // there is none beyond the end of the file
	return next.salt() == t.at.Salt
}

// catchUp sends what lies between the Tail and the end that the index shows.
func (t *Tail) catchUp(sink Sink) error {
	for range maxRereads {
		h, err := readIndexHeader(t.index)
		if err != nil {
			return err
		}
		if err := t.advance(h, sink); !errors.Is(err, errMoved) {
			return err
		}
	}
	return ErrMissedCommits
}

func (t *Tail) advance(h indexHeader, sink Sink) error {
	end := h.end()
	if end.Salt != t.at.Salt {
		if err := t.crossRestart(h, sink); err != nil {
			return err
		}
	}
	if end.Frames < t.at.Frames {
		return ErrMissedCommits
	}
	if end.Frames > t.at.Frames {
		if err := t.sendPublished(end, sink); err != nil {
			return t.explain(end, err)
		}
	}
	t.commits = h.commits()
	return nil
}

// sendPublished finds out whether the offered commit is the next one in the WAL, and sends the others up to end.
func (t *Tail) sendPublished(end WALPosition, sink Sink) (err error) {
	switch o := t.offer; {
	case o == nil:
	case end.Includes(o.end.WALPosition) && o.endsIn(t.frames()):
		t.publishOffer()
	case o.unsummed: // the standby keeps it, because its writer has probably returned
		return ErrBrokenWAL
	default:
		if err := t.withdraw(sink); err != nil {
			return err
		}
	}
	if t.at.Frames == 0 {
		start, err := t.firstFrame(end)
		if err != nil {
			return err
		}
		t.at = start
	}
	s := t.newSender(sink)
	return t.frames().each(t.at.Frames, end.Frames, s.sendPublished)
}

// crossRestart sends the rest of the last WAL, which SQLite has begun to overwrite. No checksum links two WALs,
// so only the index's count of commits proves that none is missing.
func (t *Tail) crossRestart(h indexHeader, sink Sink) error {
	end := h.end()
	at, err := t.firstFrame(end)
	if err != nil {
		return t.explain(end, err)
	}
	later, err := t.frames().follow(&at, end.Frames)
	if err != nil {
		return t.explain(end, err)
	}
	unread := func() int { return int(int32(h.commits()-t.commits)) - later }
	switch o := t.offer; {
	case o == nil || o.end.Salt == end.Salt: // the index has the salt of a new WAL only after its first commit
	case unread() > 0 && o.isIn(t.frames()), unread() == 1 && t.fileHas(o.pages):
		t.publishOffer()
	case unread() > 0: // it may have been published, so the standby keeps it
		return ErrMissedCommits
	default:
		if err := t.withdraw(sink); err != nil {
			return err
		}
	}
	if t.at.Frames > 0 {
		s := t.newSender(sink)
		err = t.frames().each(t.at.Frames, math.MaxInt64, func(f storedFrame) error {
			next := s.at
			if valid, padding := next.extend(f); !valid || unread() <= 0 && !padding {
				return io.EOF
			}
			return s.sendPublished(f)
		})
	}
	if unlessEOF(err) != nil {
		return err
	}
	if unread() != 0 {
		return t.explain(end, ErrMissedCommits)
	}
	t.at = chain{WALPosition: WALPosition{Salt: end.Salt}}
	return nil
}

// sender cuts frames into changes.
type sender struct {
	tail   *Tail
	sink   Sink
	at     chain       // after the last frame
	from   WALPosition // the end of the last change
	change *Change     // nil between two changes
}

func (t *Tail) newSender(sink Sink) *sender {
	return &sender{tail: t, sink: sink, at: t.at, from: t.last}
}

// send passes on a frame that s.at has moved past, and that continues before.
func (s *sender) send(f storedFrame, before chain, origin Origin) error {
	if s.change == nil {
		s.change = &Change{From: s.from, Seed: before.sum, BigEndian: before.bigEndian}
		s.sink.Begin(*s.change, origin)
	}
	if err := s.sink.Frame(f.Frame); err != nil || f.Size == 0 {
		return err
	}
	c := *s.change
	c.To, c.Pages, c.Sum = s.at.WALPosition, f.Size, f.sum
	s.from, s.change = c.To, nil
	return s.sink.Finish(c)
}

// sendPublished sends a frame that other connections can see, and moves the Tail past each commit.
func (s *sender) sendPublished(f storedFrame) error {
	t, before, origin := s.tail, s.at, Bypassed
	valid, padding := s.at.extend(f)
	if !valid {
		return ErrBrokenWAL
	}
	if padding || t.underWay {
		origin = Other
	}
	if err := s.send(f, before, origin); err != nil || f.Size == 0 {
		return err
	}
	t.last, t.at, t.underWay = s.at.WALPosition, s.at, false
	if !padding {
		t.commits++
	}
	return nil
}

// explain returns errMoved if the WAL that ended at end was reused, and otherwise the error of the read before.
func (t *Tail) explain(end WALPosition, read error) error {
	h, err := readIndexHeader(t.index)
	if err == nil && h.end().Salt != end.Salt {
		return errMoved
	}
	return cmp.Or(read, err)
}

// requireEnd is explain after a read of the database file, which a checkpoint of later commits may have changed.
func (t *Tail) requireEnd(end WALPosition, read error) error {
	var attempted [4]byte
	if _, err := t.index.ReadAt(attempted[:], indexAttempted); err == nil && int64(binary.NativeEndian.Uint32(attempted[:])) > end.Frames {
		return errMoved
	}
	return t.explain(end, read)
}
