package capture

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// plainRest is how long after its last commit a closed database with a rollback journal counts as a plain file again.
const plainRest = 3 * time.Second

// adoptAfter is how long such a file may get commits without a rest before it counts as a database, and no longer as an export.
const adoptAfter = time.Minute

// uncovered is a database that gets commits, and cannot be a member.
type uncovered struct {
	name             string
	cause            error
	endsClosed       bool // it has a rollback journal, and is copied as a plain file
	mayAdopt         bool // it can become a member
	wasWhole         bool // it may be adopted, and was a database before its first commit here
	since, committed time.Time
}

// isDatabase reports whether the file is no export. An export is written in one go, and then closed.
func (u uncovered) isDatabase(path string) bool {
	restsOpen := time.Since(u.committed) > plainRest && layout.FileSize(path+"-journal") == 0
	return u.mayAdopt && (u.wasWhole || restsOpen || time.Since(u.since) > adoptAfter)
}

// recordUncovered handles a write to a file that is no member. If that commits to a database in the directory, it must wait
// until no standby is current: a copy as a plain file lacks the commits in a WAL, and those since the last close.
func (c *Files) recordUncovered(w gate.Write, database string) shipping.Ticket {
	name, isIncluded := c.Tree.NameOf(database)
	if !isIncluded {
		return shipping.Ticket{}
	}
	u := uncovered{name: name, cause: layout.ExplainName(name)}
	switch {
	case w.Path != database:
	case isEncryptedCommit(w):
		u.cause, u.endsClosed = errors.New("it is encrypted: move it out of the directory, or leave it out with --exclude"), true
	case c.commitsInPlace(w):
		u.endsClosed, u.mayAdopt = true, layout.MayBeMember(name)
		_, isSQLite := dbfile.ReadCounters(w.Path)
		u.wasWhole = isSQLite && u.mayAdopt
	default:
		return shipping.Ticket{}
	}
	note := func() {
		c.covering.Lock()
		u.since, u.committed = time.Now(), time.Now()
		if first, found := c.uncovered[w.Path]; found {
			u.since, u.wasWhole = first.since, first.wasWhole
		}
		c.uncovered[w.Path] = u
		c.covering.Unlock()
		c.reviewCoverage()
	}
	note()
	return shipping.Ticket{Sequence: failover.Uncovered, Done: note} // the wait may outlast plainRest
}

// isEncryptedCommit reports whether a write is an unreadable first page, of a file that has a rollback journal.
func isEncryptedCommit(w gate.Write) bool {
	_, _, isReadable := dbfile.FirstPage(w.Data)
	return w.Offset == 0 && !isReadable && fileops.MayExist(w.Path+"-journal")
}

// commitsInPlace reports whether a write is the first page of a commit with a rollback journal, and not that of a backup or an upload.
func (c *Files) commitsInPlace(w gate.Write) bool {
	inWALMode, _, isFirstPage := dbfile.FirstPage(w.Data)
	switch {
	case !isFirstPage:
		return false
	case inWALMode: // it may be a member's file under another name, which must not be opened
		return false
	}
	if counters, isSQLite := dbfile.ReadCounters(w.Path); isSQLite && !counters.ReplacesContents(w.Data) {
		return true
	}
	var databases []*dbfile.DB
	for _, member := range c.Members() {
		if db := c.Member(member); db != nil {
			databases = append(databases, db)
		}
	}
	return fileops.MayExist(w.Path+"-journal") && !dbfile.BeginsBackup(w.Data, databases)
}

// isCured reports whether the file at path is gone, is a member, or is whole as a plain file.
func (c *Files) isCured(path string, u uncovered) bool {
	mayBePlain := u.endsClosed && !u.wasWhole && time.Since(u.committed) > plainRest
	return !fileops.MayExist(path) || c.Member(u.name) != nil || mayBePlain && !c.Tree.IsBeingWritten(u.name)
}

// AwaitCoverage gives each new file that is open the time to be closed or to count as a database.
func (c *Files) AwaitCoverage(ctx context.Context) {
	began := time.Now()
	isUndecided := func(u uncovered) bool {
		return u.mayAdopt && u.since.Before(began) && time.Since(u.since) < 2*plainRest && c.Tree.IsBeingWritten(u.name)
	}
	_ = wait.Until(ctx, reviewPeriod/10, func() bool { // otherwise the caller fails too
		c.covering.Lock()
		defer c.covering.Unlock()
		return !slices.ContainsFunc(slices.Collect(maps.Values(c.uncovered)), isUndecided)
	})
}

// reviewCoverage reports whether every database of the directory is covered. It repeats itself while one is not.
func (c *Files) reviewCoverage() {
	if !c.Directory {
		return
	}
	c.covering.Lock()
	defer c.covering.Unlock()
	maps.DeleteFunc(c.uncovered, c.isCured)
	for path, u := range c.uncovered {
		if u.isDatabase(path) {
			c.Adopt(u.name)
		}
	}
	if len(c.uncovered) == 0 {
		c.Cover(c.Unreplicable())
		return
	}
	if c.review == nil {
		c.review = time.AfterFunc(reviewPeriod, c.reviewCoverage)
	}
	c.review.Reset(reviewPeriod)
	u := c.uncovered[slices.Min(slices.Collect(maps.Keys(c.uncovered)))]
	c.Cover(fmt.Errorf("the database %s is not replicated, because %w", u.name, u.cause))
}
