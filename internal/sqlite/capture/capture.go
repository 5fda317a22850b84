// Package capture turns the commits to a primary's files into the records of a stream.
package capture

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/bypass"
	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
)

// reviewPeriod is the time between two looks for databases that have come or gone.
const reviewPeriod = 250 * time.Millisecond

// Config describes the files of a primary.
type Config struct {
	// Root is the directory, or the single file, whose name is "".
	Root      string
	Directory bool
	// Members returns the names of the databases that the primary has open, and Member the connection to one or nil.
	Members func() []string
	Member  func(name string) *dbfile.DB
	// Bypassed is called for each commit of a program that has not waited at the gate. It must not wait.
	Bypassed func(bypass.Commit)
	// Unreplicable says why a database in the directory cannot become a member, or is nil.
	Unreplicable func() error
	// Cover is told why a database in the directory is not covered, or nil.
	Cover func(gap error)

	// Tree has the directory's other files, and is nil for a single file.
	Tree *filetree.Tracker
	// IsBackupWrite reports whether a first page is that of a backup, which Tree replicates. It is needed only with a Tree.
	IsBackupWrite func(name string, page []byte) bool
}

// Files implements shipping.Source for one run of a primary.
type Files struct {
	Config
	gated atomic.Uint64

	mu       sync.Mutex
	byName   map[string]*file
	byWAL    map[gate.FileID]*file
	retired  []*dbfile.Tail
	begun    *shipping.Session // every member has a tail in it
	reviewed time.Time
	fed      *shipping.Session // that feed sends to
	feed     *filetree.Feed

	covering  sync.Mutex           // keeps the reports of uncovered in order
	uncovered map[string]uncovered // by the path that is written
}

// New opens nothing yet.
func New(c Config) *Files {
	return &Files{Config: c, byName: map[string]*file{}, byWAL: map[gate.FileID]*file{}, uncovered: map[string]uncovered{}}
}

// Close must follow that of the stream, and the end of this process's connections to the files. c may be nil.
func (c *Files) Close() {
	if c == nil {
		return
	}
	for _, f := range c.list() {
		f.lock()
		f.tail.Close()
		f.session = nil
		f.unlock()
	}
	for _, t := range c.retired {
		t.Close()
	}
}

func (c *Files) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

func (c *Files) list() (all []*file) {
	c.update(func() { all = slices.Collect(maps.Values(c.byName)) })
	return all
}

func (c *Files) named(name string) (f *file) {
	c.update(func() {
		if c.byName[name] == nil {
			path := filepath.Join(c.Root, name)
			c.byName[name] = &file{files: c, name: name, path: path, tail: dbfile.NewTail(path), turn: make(chan struct{}, 1)}
		}
		f = c.byName[name]
	})
	return f
}

func (c *Files) hasBegun(s *shipping.Session) (begun bool) {
	c.update(func() { begun = c.begun == s })
	return begun
}

// nameOf returns the name of the database at path, if the primary replicates that or is about to.
func (c *Files) nameOf(path string) (name string, ours bool) {
	if !c.Directory {
		return "", path == c.Root
	}
	name, inside := strings.CutPrefix(path, strings.TrimSuffix(c.Root, "/")+"/")
	return name, inside && layout.MayBeMember(name)
}

// Gated returns the number of commits of this process's application that have passed the gate.
func (c *Files) Gated() uint64 { return c.gated.Load() }

// Begin implements shipping.Source.
func (c *Files) Begin(s *shipping.Session) error {
	c.reviewCoverage()
	if err := c.beginFeed(s); err != nil {
		return err
	}
	for _, name := range c.Members() {
		if err := c.named(name).begin(s); err != nil {
			return err
		}
	}
	c.update(func() { c.begun = s })
	return nil
}

// beginFeed precedes the databases, because their commits wait for the files.
func (c *Files) beginFeed(s *shipping.Session) error {
	if c.Tree == nil || c.feedOf(s) != nil {
		return nil
	}
	feed, err := c.Tree.NewFeed(s.Append)
	if err != nil {
		return err
	}
	c.update(func() { c.fed, c.feed = s, feed })
	s.Go(func(ctx context.Context) {
		if err := feed.Run(ctx); err != nil {
			s.Break(err)
		}
	})
	return nil
}

// feedOf returns nil if no other files are sent in a session.
func (c *Files) feedOf(s *shipping.Session) (feed *filetree.Feed) {
	c.update(func() {
		if c.fed == s {
			feed = c.feed
		}
	})
	return feed
}

// Poll implements shipping.Source.
func (c *Files) Poll(s *shipping.Session) {
	var review bool
	c.update(func() {
		if review = c.Directory && c.begun == s && time.Since(c.reviewed) > reviewPeriod; review {
			c.reviewed = time.Now()
		}
	})
	if review {
		if gap := c.Tree.Gap(); gap != nil {
			s.Unprotect(gap)
		}
		c.reviewCoverage()
		for _, name := range c.Members() {
			c.named(name)
		}
	}
	for _, f := range c.list() {
		f.poll(s, review)
	}
}

// Settled implements shipping.Source.
func (c *Files) Settled(s *shipping.Session) (sequence uint64, ok bool) {
	sequence = s.Sent() // first, because a file is unsettled before it appends
	for _, f := range c.list() {
		switch state := f.progress.Load(); {
		case state == nil || state.session != s:
		case state.starting:
			return 0, false
		case state.unsettled > 0:
			sequence = min(sequence, state.unsettled-1)
		}
	}
	return sequence, true
}

// Flush implements shipping.Source.
func (c *Files) Flush() error {
	c.Tree.SyncPending()
	var failures []error
	for _, f := range c.list() {
		failures = append(failures, dbfile.FlushWAL(f.path))
	}
	return errors.Join(failures...)
}

// Admit implements shipping.Source.
func (c *Files) Admit(s *shipping.Session, w gate.Write) bool {
	switch {
	case w.Move != nil:
		return s == nil || c.admitOpen(s, w.Move.To)
	case w.Problem != "":
		return s == nil || unprotect(s, errors.New(w.Problem))
	}
	var f *file
	c.update(func() { f = c.byWAL[w.File] })
	if f != nil {
		return s == nil || f.admit(s, w)
	}
	database, isWAL := strings.CutSuffix(w.Path, "-wal")
	name, ours := c.nameOf(database)
	if ours && isWAL && c.Tree != nil && c.Member(name) == nil {
		c.Tree.Appeared(name + "-wal") // an excluded directory has no watch
	}
	switch {
	case !ours, isEncryptedCommit(w):
		return c.admitUncovered(s, w, database)
	case s != nil && isWAL:
		return c.named(name).admit(s, w)
	case s != nil && w.Offset == 0:
		return c.admitFirstPage(s, w, name)
	}
	return true
}

// admitOpen lets the application write a file only once the standby knows of it. If the contents do not follow, the next primary can then say so.
func (c *Files) admitOpen(s *shipping.Session, path string) bool {
	name, isReplicated := c.Tree.NameOf(path)
	if !isReplicated || c.feedOf(s) == nil {
		return true
	}
	c.Tree.CatchUp() // a new directory must be watched before the file appears in it
	sequence, err := s.Append(commitlog.Announcement(name))
	return err != nil || s.Await(sequence)
}

// unprotect lets a write continue only once the bucket no longer calls the standby current.
func unprotect(s *shipping.Session, gap error) bool {
	s.Unprotect(gap)
	return s.Await(failover.Uncovered)
}

// admitFirstPage catches a commit that has no frames. The next session begins when the bucket has that file, which is then in WAL mode.
func (c *Files) admitFirstPage(s *shipping.Session, w gate.Write, name string) bool {
	if db := c.Member(name); db != nil && !isLost(db) { // a checkpoint
		return true
	}
	inWALMode, pages, isDatabase := dbfile.FirstPage(w.Data)
	var streamed bool
	c.update(func() { streamed = c.byName[name] != nil })
	if !isDatabase || inWALMode && (pages <= 1 || streamed) || c.Tree != nil && c.IsBackupWrite(name, w.Data) {
		return true
	}
	c.awaitMember(s, name)
	s.Break(fmt.Errorf("the new database %s is not in WAL mode yet", name))
	return s.Await(failover.Uncovered)
}

func isLost(db *dbfile.DB) bool {
	_, err := db.WAL()
	return errors.Is(err, dbfile.ErrReplaced)
}

// awaitMember holds a write to whatever has replaced a database, until the primary has let that one go.
// Usually the primary stops instead, and the standby takes over with every acknowledged commit.
func (c *Files) awaitMember(s *shipping.Session, name string) {
	for db := c.Member(name); db != nil && isLost(db) && !s.HasEnded(); db = c.Member(name) {
		time.Sleep(reviewPeriod / 10)
	}
}
