// Package capture turns the commits to a primary's files into the records of a commit log.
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
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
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
	// Active returns the names of those that may have a commit since the last call.
	Active func() []string
	// Adopt makes a file a member whatever its name. It must not wait, and is needed only with a Tree.
	Adopt func(name string)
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
	gated   atomic.Uint64
	polling routine.Lock // no call of Poll returns while another one has a file left

	mu       sync.Mutex
	byName   map[string]*file
	byWAL    map[gate.FileID]*file
	watched  map[*file]bool
	retired  []*dbfile.Tail
	begun    *shipping.Session // every member has a tail in it
	reviewed time.Time
	fed      *shipping.Session // that feed sends to
	feed     *filetree.Feed

	covering  sync.Mutex           // keeps the reports of uncovered in order
	uncovered map[string]uncovered // by the path that is written
	review    *time.Timer          // nil before the first of those
}

// New opens nothing yet.
func New(c Config) *Files {
	return &Files{Config: c, byName: map[string]*file{}, byWAL: map[gate.FileID]*file{}, watched: map[*file]bool{}, polling: routine.NewLock(), uncovered: map[string]uncovered{}}
}

// Close must follow that of the sender, and the end of this process's connections to the files. c may be nil.
func (c *Files) Close() {
	if c == nil {
		return
	}
	c.covering.Lock()
	clear(c.uncovered)
	c.covering.Unlock()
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
// A commit in WAL mode makes a database of nearly any file.
func (c *Files) nameOf(path string, isWAL bool) (name string, ours bool) {
	if !c.Directory {
		return "", path == c.Root
	}
	name, inside := strings.CutPrefix(path, strings.TrimSuffix(c.Root, "/")+"/")
	switch {
	case !inside:
		return name, false
	case layout.NamesDatabase(name), c.Member(name) != nil:
		return name, true
	}
	return name, isWAL && layout.MayBeMember(name) && c.Tree != nil && !c.Tree.Excludes(name)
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
		f := c.named(name)
		if err := f.begin(s); err != nil {
			return err
		}
		c.watch(f)
	}
	c.update(func() { c.begun = s })
	return nil
}

// beginFeed precedes the databases, because their commits wait for the files.
func (c *Files) beginFeed(s *shipping.Session) error {
	if c.Tree == nil || c.feedOf(s) != nil {
		return nil
	}
	feed, err := c.Tree.NewFeed(s)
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

// Poll implements shipping.Source. It leaves out the members that sleep, and have been read to their ends.
func (c *Files) Poll(s *shipping.Session) (isBusy bool) {
	var review bool
	c.update(func() {
		review = c.Directory && c.begun == s && time.Since(c.reviewed) > reviewPeriod
		if review {
			c.reviewed = time.Now()
		}
	})
	if review {
		if gap := c.Tree.Gap(); gap != nil {
			s.Unprotect(gap)
		}
		c.reviewCoverage()
	}
	c.polling.Lock()
	defer c.polling.Unlock()
	for _, name := range c.Active() {
		c.watch(c.named(name))
	}
	var watched map[*file]bool
	c.update(func() { watched, c.watched = c.watched, map[*file]bool{} })
	for f := range watched {
		if !f.poll(s, review) {
			c.watch(f)
		}
	}
	return len(watched) > 0
}

// watch has Poll read a file until that is settled.
func (c *Files) watch(f *file) { c.update(func() { c.watched[f] = true }) }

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
	return min(sequence, c.feedOf(s).Covered()), true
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

// Record implements shipping.Source.
func (c *Files) Record(s *shipping.Session, w gate.Write) shipping.Ticket {
	var f *file
	c.update(func() { f = c.byWAL[w.File] })
	switch {
	case w.Problem == "" && f == nil:
		return c.recordUnknown(s, w)
	case s == nil:
		return shipping.Ticket{}
	case w.Problem != "":
		return unprotect(s, errors.New(w.Problem))
	}
	return f.record(s, w)
}

// recordUnknown handles a write to another file than a WAL that has a tail.
func (c *Files) recordUnknown(s *shipping.Session, w gate.Write) shipping.Ticket {
	database, isWAL := strings.CutSuffix(w.Path, "-wal")
	name, ours := c.nameOf(database, isWAL)
	if ours && isWAL && c.Tree != nil && c.Member(name) == nil {
		c.Adopt(name)
	}
	switch {
	case !ours, isEncryptedCommit(w):
		return c.recordUncovered(w, database)
	case s != nil && isWAL:
		return c.named(name).record(s, w)
	case s != nil && w.Offset == 0:
		return c.recordFirstPage(s, w, name)
	}
	return shipping.Ticket{}
}

// uncoveredCommit lets a write continue only once the bucket no longer calls the standby current.
var uncoveredCommit = shipping.Ticket{Sequence: failover.Uncovered}

func unprotect(s *shipping.Session, gap error) shipping.Ticket {
	s.Unprotect(gap)
	return uncoveredCommit
}

// recordFirstPage catches a commit that has no frames. The next session begins when the bucket has that file, which is then in WAL mode.
func (c *Files) recordFirstPage(s *shipping.Session, w gate.Write, name string) shipping.Ticket {
	if db := c.Member(name); db != nil && !isLost(db) { // a checkpoint
		return shipping.Ticket{}
	}
	inWALMode, pages, isDatabase := dbfile.FirstPage(w.Data)
	var isShipped bool
	c.update(func() { isShipped = c.byName[name] != nil })
	switch {
	case !isDatabase, inWALMode && (pages <= 1 || isShipped), c.Tree != nil && c.IsBackupWrite(name, w.Data), isRestore(c.Member(name), w):
		return shipping.Ticket{}
	}
	c.awaitMember(s, name)
	s.Break(fmt.Errorf("the new database %s is not in WAL mode yet", name))
	return uncoveredCommit
}

// isRestore reports whether a first page is that of a backup, which a program writes to the path of a lost database.
func isRestore(lost *dbfile.DB, w gate.Write) bool {
	return lost != nil && dbfile.BeginsBackup(w.Data, nil)
}

// AwaitIntact holds a commit while another file has taken the place of its database, until the primary has let that one go or ctx ends.
// The commit might mix the two, or fill the empty file that an application makes of a deleted database.
func (c *Files) AwaitIntact(ctx context.Context, w gate.Write) {
	path, isWAL := strings.CutSuffix(strings.TrimSuffix(w.Path, " (deleted)"), "-wal")
	name, ours := c.nameOf(path, false)
	if _, _, isFirstPage := dbfile.FirstPage(w.Data); !ours || !isWAL && !isFirstPage {
		return
	}
	for db := c.Member(name); db != nil && db.HasSuccessor(); db = c.Member(name) {
		if !isWAL && isRestore(db, w) || !wait.Sleep(ctx, reviewPeriod/10) {
			return
		}
	}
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
