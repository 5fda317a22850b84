package commitlog

import (
	"fmt"
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// quietPings is for how many pings a primary may send no record while the bucket has a commit that the log lacks.
const quietPings = 100

// undoPings is how many pings after an upload show that no Undo is due for the change that ends at its position.
const undoPings = 3

// Upload is a standby's database, which has the state that Litestream has read from the WAL by itself.
type Upload struct {
	At    dbfile.WALPosition // zero if it is unknown
	Pages uint32
	Sum   func(number uint32) (uint32, error) // dbfile.PageSum

	// Changed has every page that differs from the state at Since. Since is zero if that is unknown.
	Since   dbfile.WALPosition
	Changed []uint32
}

// comparison is how far a history has been compared with the bucket.
type comparison struct {
	seen      dbfile.WALPosition // the last upload
	seenAfter int                // pings
	// changed has the pages that the uploads have changed since the last comparison. It is nil if they are unknown.
	changed map[uint32]bool
	pages   uint32 // of the database at the last comparison
	behind  bool   // the log does not have the position seen
}

// Ping counts a ping of a primary that sends each commit.
func (c *Checker) Ping() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.quiet++
	c.pings++
}

// End says that no record follows, and that the log is about to be relied on. Compare then leaves no change for later.
func (c *Checker) End() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
}

// Compare checks that the standby's databases, which have the bucket's data at a position, have what the log says.
// It returns a Disagreement otherwise. An upload that the log has not reached yet is left to a later call.
// Calls must not overlap each other.
func (c *Checker) Compare(at replica.Position, uploads map[string]Upload) error {
	expected, err := c.expect(at, uploads)
	if err != nil {
		return err
	}
	for name, want := range expected { // without the lock, because commits must not wait for these reads
		difference, err := want.compare(uploads[name])
		if err != nil {
			return fmt.Errorf("compare the commit log with the bucket: %w", err)
		}
		if difference != nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.disagreement(name, difference)
		}
	}
	c.release(at, uploads)
	return nil
}

// expectation is what an upload must have.
type expectation struct {
	changes, withdrawn []change
	comparison

	// failed is set instead of changes if the upload ends where only these withdrawn changes did. It may be one of them,
	// or a commit that has taken their place. absence then says why the log should have such a commit, or is nil.
	failed  []change
	absence error
}

// expect takes the changes up to each upload out of the histories.
func (c *Checker) expect(at replica.Position, uploads map[string]Upload) (map[string]expectation, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.at = at
	all := map[string]expectation{}
	for name, h := range c.files {
		u := uploads[name]
		isNews := u.At != h.seen
		if isNews {
			h.see(u)
			c.quiet, h.seenAfter = 0, c.pings
		}
		if !isNews && !h.behind || u.At.Frames <= 0 {
			continue
		}
		last := slices.IndexFunc(h.changes, func(c change) bool { return c.To == u.At })
		h.behind = last < 0 && u.At != h.start()
		if h.behind {
			absence := h.explainAbsence(c.quiet > quietPings && c.covered >= h.begun)
			failed := slices.DeleteFunc(slices.Clone(h.withdrawn), func(w change) bool { return w.To != u.At })
			if len(failed) > 0 {
				all[name] = expectation{failed: failed, absence: absence}
			} else if absence != nil {
				return nil, c.disagreement(name, absence)
			}
			continue
		}
		// A primary that stops sends no Undo, and another commit may then end where a failed one did.
		mayHaveFailed := last >= 0 && last == len(h.changes)-1 && c.pings < h.seenAfter+undoPings
		if mayHaveFailed && !c.ended {
			h.behind = true
			continue
		}
		if last >= 0 {
			all[name] = expectation{changes: slices.Clone(h.changes[:last+1]), withdrawn: h.withdrawn, comparison: h.comparison}
			h.changes = h.changes[last+1:]
			h.withdrawn = slices.DeleteFunc(slices.Clone(h.withdrawn), func(w change) bool { return w.last < all[name].changes[last].last })
		}
		h.changed, h.pages = map[uint32]bool{}, u.Pages
	}
	return all, nil
}

func (c *comparison) see(u Upload) {
	if u.Since != c.seen || u.At.Frames <= 0 {
		c.changed = nil
	}
	c.seen = u.At
	if c.changed != nil {
		for _, number := range u.Changed {
			c.changed[number] = true
		}
	}
}

// start returns the position before the changes that were not compared yet.
func (h *history) start() dbfile.WALPosition {
	if len(h.changes) == 0 {
		return h.end.WALPosition
	}
	return h.changes[0].From
}

// explainAbsence returns nil if the log may yet reach the last upload, or began after it. overdue says that it should have by now.
func (h *history) explainAbsence(overdue bool) error {
	at := h.seen
	passes := func(c change) bool {
		began := c.From.Salt == at.Salt && c.From.Frames < at.Frames || c.From.Salt != at.Salt && c.To.Salt == at.Salt
		return !c.Whole && began && (c.To.Salt != at.Salt || at.Frames < c.To.Frames)
	}
	if overdue || slices.ContainsFunc(h.changes, passes) {
		return fmt.Errorf("the bucket has a commit at frame %d that the commit log lacks", at.Frames)
	}
	return nil
}

// compare returns the first difference between the log and an upload.
func (e expectation) compare(u Upload) (difference, err error) {
	if len(e.failed) > 0 {
		return e.compareFailed(u)
	}
	sums, size, kept := map[uint32]uint32{}, e.pages, e.pages // pages up to kept have existed all the time
	for _, c := range e.changes {
		for _, p := range c.pages {
			sums[p.number] = p.sum
		}
		if c.Pages < size || len(c.pages) > 1 && slices.ContainsFunc(c.pages, func(p pageSum) bool { return p.number > c.Pages }) {
			maps.DeleteFunc(sums, func(number, _ uint32) bool { return number > c.Pages })
		}
		size, kept = c.Pages, min(kept, c.Pages)
	}
	if u.Pages != size {
		return e.difference("the bucket has %d pages, and the commit log %d", u.Pages, size), nil
	}
	for _, number := range slices.Sorted(maps.Keys(sums)) {
		if sum, err := u.Sum(number); err != nil {
			return nil, err
		} else if sum != sums[number] {
			return e.difference("the bucket and the commit log differ in page %d", number), nil
		}
	}
	for _, c := range e.withdrawn { // the bucket may have had them for a while
		for _, p := range c.pages {
			delete(e.changed, p.number)
		}
	}
	for number := range e.changed {
		if _, logged := sums[number]; !logged && number > 1 && number <= kept { // a standby changes page 1 itself
			return e.difference("the bucket has a change to page %d that the commit log lacks", number), nil
		}
	}
	return nil, nil
}

func (e expectation) compareFailed(u Upload) (difference, err error) {
	for _, c := range e.failed {
		isUploaded, err := c.isIn(u)
		if err != nil {
			return nil, err
		}
		if isUploaded {
			return fmt.Errorf("the bucket ends %w", errFailedCommit), nil
		}
	}
	if e.absence != nil {
		return fmt.Errorf("%w, %w", e.absence, errFailedCommit), nil
	}
	return nil, nil
}

// isIn reports whether an upload has the size and the pages that the change has left.
func (c change) isIn(u Upload) (bool, error) {
	if u.Pages != c.Pages {
		return false, nil
	}
	sums := map[uint32]uint32{}
	for _, p := range c.pages {
		if p.number <= c.Pages {
			sums[p.number] = p.sum
		}
	}
	for number, want := range sums {
		if sum, err := u.Sum(number); err != nil || sum != want {
			return false, err
		}
	}
	return true, nil
}

func (e expectation) difference(format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	if len(e.withdrawn) > 0 {
		return fmt.Errorf("%w, %w", err, errFailedCommit)
	}
	return err
}

// release follows a comparison. It passes the marks that the standby has reached, and gives up the changes
// before them whose upload has no known position.
func (c *Checker) release(at replica.Position, uploads map[string]Upload) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for ; len(c.marks) > 0 && hasReached(at, c.marks[0].Uploaded); c.marks = c.marks[1:] {
		c.covered = c.marks[0].Covered
	}
	for name, h := range c.files {
		if uploads[name].At.Frames <= 0 {
			h.changes = slices.DeleteFunc(h.changes, func(old change) bool { return old.last <= c.covered })
		}
	}
}

// Unneeded returns the last record that the bucket has, and that no comparison needs any more.
func (c *Checker) Unneeded() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	last := c.covered
	for _, h := range c.files {
		if len(h.changes) > 0 {
			last = min(last, h.changes[0].first-1)
		}
	}
	return last
}
