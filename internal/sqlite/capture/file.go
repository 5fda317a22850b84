package capture

import (
	"errors"
	"fmt"
	"io/fs"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/bypass"
	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// maxWhole is the size of the largest new database that is shipped. A larger one reaches the standby through the bucket.
const maxWhole = 32 << 20

// file is one database. It is the dbfile.Sink of its own tail.
type file struct {
	files      *Files
	name, path string
	progress   atomic.Pointer[progress]

	turn       chan struct{} // a lock for the rest; a wait for a sync.Mutex would stop the simulator's clock
	tail       *dbfile.Tail
	wal        gate.FileID
	session    *shipping.Session // that the tail's position belongs to
	failed     bool              // that session lacks a commit
	pending    commitlog.Record
	last       uint64        // the sequence number of the last finished change
	origin     dbfile.Origin // of the change in pending
	onlyCounts bool          // that change is one page, which may be that of Litestream's counter
	foreign    bool          // it has bypassed the gate, and has a page that is not holdfast's or Litestream's
	schema     uint32        // the schema cookie in the last first page, or 0
	read       time.Time     // every commit that other connections could see before this was sent
}

// progress is what a mark must know about a file.
type progress struct {
	session   *shipping.Session
	starting  bool
	unsettled uint64 // the first record of a change that other connections may not see yet, or 0
}

func (f *file) lock()   { f.turn <- struct{}{} }
func (f *file) unlock() { <-f.turn }

// begin starts at the end of a database that the session's first mark will find in the bucket.
func (f *file) begin(s *shipping.Session) error {
	f.lock()
	defer f.unlock()
	if s.HasEnded() {
		return shipping.ErrEnded
	}
	if f.session == s {
		return nil
	}
	if err := f.open(); err != nil {
		return err
	}
	f.session, f.failed, f.read = s, false, time.Now()
	if err := f.tail.Skip(f); err != nil {
		f.session = nil
		return err
	}
	f.progress.Store(&progress{session: s, starting: !f.tail.Started()})
	return nil
}

func (f *file) open() error {
	if err := f.tail.Open(); err != nil {
		return err
	}
	wal, err := gate.IdentifyFile(fmt.Sprint("/proc/self/fd/", f.tail.WAL().Fd()))
	if err != nil {
		return err
	}
	f.files.update(func() {
		delete(f.files.byWAL, f.wal)
		f.files.byWAL[wal], f.files.byName[f.name] = f, f
	})
	f.wal = wal
	return nil
}

// sendWhole starts a database that is new, or that has a new WAL.
func (f *file) sendWhole(s *shipping.Session) error {
	if db := f.files.Member(f.name); db != nil && isLost(db) {
		return dbfile.ErrReplaced
	}
	f.session, f.failed, f.read = s, false, time.Now()
	if layout.FileSize(f.path) > maxWhole {
		return fmt.Errorf("it is new, and larger than %d MB", maxWhole>>20)
	}
	if err := f.open(); err != nil {
		return err
	}
	return f.tail.SendWhole(f)
}

// settle follows each use of the tail.
func (f *file) settle(s *shipping.Session, err error) {
	if err != nil && !errors.Is(err, dbfile.ErrReplaced) {
		f.failed = true
		s.Break(fmt.Errorf("read the commits of %s: %w", f.path, err))
		return
	}
	if p := f.progress.Load(); p != nil && (p.unsettled > 0 || p.starting) && f.tail.Settled() {
		f.progress.Store(&progress{session: s})
	}
}

// poll skips a file that the gate is reading. With review, it also looks whether the file has come or gone.
// It reports whether nothing is left to do for it until its next commit.
func (f *file) poll(s *shipping.Session, review bool) (isSettled bool) {
	select {
	case f.turn <- struct{}{}:
		defer f.unlock()
	default:
		return false
	}
	if s.HasEnded() {
		return false
	}
	db := f.files.Member(f.name)
	if f.session == s && !f.failed {
		began := time.Now()
		f.settle(s, f.tail.Poll(f))
		f.read = began
	}
	if f.session == s && (f.failed || f.tail.InPlace()) {
		return db != nil && f.tail.Settled()
	}
	switch {
	case !review:
	case db != nil:
		if err := f.sendWhole(s); !errors.Is(err, fs.ErrNotExist) { // otherwise it is just being deleted
			f.settle(s, err)
		}
	case !fileops.MayExist(f.path):
		f.forget(s)
		return true
	}
	return false
}

// forget drops a database that was deleted or renamed.
func (f *file) forget(s *shipping.Session) {
	if f.session == s {
		_, _ = s.Append(&commitlog.Record{Header: commitlog.Header{Kind: commitlog.Delete}, File: f.name}) // otherwise the session has ended
	}
	f.session = nil
	f.progress.Store(nil)
	f.files.update(func() {
		delete(f.files.byWAL, f.wal)
		delete(f.files.byName, f.name)
		if !f.tail.Release() {
			f.files.retired = append(f.files.retired, f.tail)
		}
	})
}

// record handles a write to the WAL.
func (f *file) record(s *shipping.Session, w gate.Write) (ticket shipping.Ticket) {
	if db := f.files.Member(f.name); db != nil {
		db.SetHeld(true)
		defer func() { ticket.Done = func() { db.SetHeld(false) } }()
	}
	defer f.files.watch(f) // a commit that fails at its first write wakes nobody
	sequence, err := f.offer(s, w)
	for errors.Is(err, dbfile.ErrReplaced) {
		f.files.awaitMember(s, f.name)
		sequence, err = f.offer(s, w)
	}
	if err != nil {
		return uncoveredCommit
	}
	if sequence == 0 {
		return shipping.Ticket{}
	}
	if gap := f.files.Tree.Gap(); gap != nil {
		return unprotect(s, gap)
	}
	return shipping.Ticket{Sequence: sequence}
}

// offer returns the last record of the commit that w ends, or 0 if w need not wait.
func (f *file) offer(s *shipping.Session, w gate.Write) (sequence uint64, err error) {
	f.lock()
	defer f.unlock()
	switch {
	case s.HasEnded():
		return 0, shipping.ErrEnded
	case f.session == s && f.failed:
		return 0, dbfile.ErrMissedCommits
	case f.session == s && f.wal == w.File:
	case f.session != s && !f.files.hasBegun(s): // the session's first mark covers it
		return 0, nil
	default:
		err = f.sendWhole(s)
		if err == nil && f.wal != w.File {
			err = errors.New("a program writes to a WAL that was deleted")
		}
		f.settle(s, err)
		if err != nil {
			return 0, err
		}
	}
	isCommit, err := f.tail.Offer(dbfile.Pending{Offset: w.Offset, Data: w.Data, Completes: w.Completes}, f)
	f.settle(s, err)
	if !isCommit {
		return 0, err
	}
	if !w.Relayed {
		f.files.gated.Add(1)
	}
	return f.last, err
}

// Begin implements dbfile.Sink.
func (f *file) Begin(c dbfile.Change, origin dbfile.Origin) {
	f.progress.Store(&progress{session: f.session, starting: !f.tail.Started(), unsettled: f.session.Sent() + 1})
	f.pending = commitlog.Record{Header: commitlog.Header{Kind: commitlog.Pages, First: true, Change: c}, File: f.name, Data: f.pending.Data[:0]}
	f.origin, f.foreign = origin, false
}

// Frame implements dbfile.Sink.
func (f *file) Frame(frame dbfile.Frame) error {
	if len(f.pending.Data) >= commitlog.MaxPages {
		if _, err := f.session.Append(&f.pending); err != nil {
			return err
		}
		f.pending.First, f.pending.Data = false, f.pending.Data[:0]
	}
	if f.origin == dbfile.Bypassed && !f.foreign {
		db := f.files.Member(f.name)
		f.foreign = db != nil && !db.IsOwnPage(frame.Number)
	}
	if frame.Number == 1 {
		f.schema = dbfile.SchemaCookie(frame.Page)
	}
	f.onlyCounts = len(f.pending.Data) == 0 && f.pending.First && dbfile.MayBeCounter(frame.Page)
	f.pending.AddFrame(frame)
	return nil
}

// Finish implements dbfile.Sink. After the file or its WAL was replaced,
// a commit may rest on pages that the standby lacks, and would corrupt the standby's file.
func (f *file) Finish(c dbfile.Change) (err error) {
	db := f.files.Member(f.name)
	if db != nil && (db.HasSuccessor() || db.HasBrokenJournals()) {
		return dbfile.ErrReplaced
	}
	if f.origin != dbfile.Start {
		if err := f.files.feedOf(f.session).Await(); err != nil {
			return err
		}
	}
	if db != nil && f.isProgramsBypass(db) {
		f.session.CountUngated()
		f.files.Bypassed(bypass.Commit{DB: db, From: c.From, After: f.read})
	}
	f.pending.Last, f.pending.Change = true, c
	f.last, err = f.session.Append(&f.pending)
	return err
}

// isProgramsBypass reports whether the change has bypassed the gate, and is known to be neither holdfast's nor Litestream's.
func (f *file) isProgramsBypass(db *dbfile.DB) bool {
	hasMoved := f.schema != 0 && !db.KnowsSchema(f.schema) // a VACUUM moves the page of Litestream's counter
	mayBeLitestreams := hasMoved && f.onlyCounts
	return f.foreign && !mayBeLitestreams && !db.HasCommittedSince(f.read)
}

// Undo implements dbfile.Sink.
func (f *file) Undo() error {
	_, err := f.session.Append(&commitlog.Record{Header: commitlog.Header{Kind: commitlog.Undo}, File: f.name})
	return err
}
