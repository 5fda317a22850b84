package capture

import (
	"fmt"
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/stream"
)

// admitUncovered handles a write to a file that cannot be a member. If that commits to a database in the directory,
// it returns only once no standby is current: a copy as a plain file would lack the commits in the WAL. s may be nil.
func (c *Files) admitUncovered(s *stream.Session, w gate.Write, database string) bool {
	name, isIncluded := c.Tree.NameOf(database)
	_, _, isFirstPage := dbfile.FirstPage(w.Data)
	isCommit := w.Path != database || isFirstPage && layout.NamesDatabase(name)
	if !isIncluded || !isCommit {
		return true
	}
	c.covering.Lock()
	c.uncovered[w.Path] = fmt.Errorf("the database %s is not replicated, because %w", name, layout.ExplainName(name))
	c.covering.Unlock()
	c.reviewCoverage()
	return s == nil || s.Await(failover.Uncovered)
}

// reviewCoverage reports whether every database of the directory is covered.
func (c *Files) reviewCoverage() {
	if !c.Directory {
		return
	}
	c.covering.Lock()
	defer c.covering.Unlock()
	maps.DeleteFunc(c.uncovered, func(path string, _ error) bool { return !layout.Exists(path) })
	if len(c.uncovered) == 0 {
		c.Cover(c.Unreplicable())
		return
	}
	c.Cover(c.uncovered[slices.Min(slices.Collect(maps.Keys(c.uncovered)))])
}
