package commitlog

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// ErrUnaligned means that nothing shows where the bucket's state lies in the log.
var ErrUnaligned = errors.New("the commit log does not continue the bucket's data")

// Latest is after every position in the bucket.
var Latest = replica.Position{Epoch: math.MaxUint64}

// Change is one or more whole commits to a file.
type Change struct {
	dbfile.Change
	parts []entry
}

// Changes are those of one file, in order.
type Changes []Change

// After returns the changes by file that a copy of the bucket at a position may lack.
// It returns ErrUnaligned if the log may have dropped some of them.
func (c *Contents) After(at replica.Position) (map[string]Changes, error) {
	covered, err := c.coveredAt(at)
	if err != nil {
		return nil, err
	}
	return c.changesAfter(covered), nil
}

// coveredAt returns the last record that the bucket is known to have at a position.
func (c *Contents) coveredAt(at replica.Position) (uint64, error) {
	var mark *entry
	for i, e := range c.entries {
		if e.Kind == Mark && hasReached(at, e.Uploaded) {
			mark = &c.entries[i]
		}
	}
	if mark == nil || mark.Covered+1 < c.entries[0].Sequence {
		return 0, fmt.Errorf("%w, which ends at transaction %d of epoch %d", ErrUnaligned, at.TXID, at.Epoch)
	}
	return mark.Covered, nil
}

func hasReached(at, other replica.Position) bool {
	return at.Epoch > other.Epoch || at.Epoch == other.Epoch && at.TXID >= other.TXID
}

func (c *Contents) changesAfter(covered uint64) map[string]Changes {
	finished, parts := map[string]Changes{}, map[string][]entry{}
	for _, e := range c.entries {
		changes := finished[e.file]
		switch {
		case e.Kind == Pages && e.First:
			parts[e.file] = []entry{e}
		case e.Kind == Pages && parts[e.file] != nil:
			parts[e.file] = append(parts[e.file], e)
		case e.Kind == Undo && len(changes) > 0:
			changes = changes[:len(changes)-1]
		case e.Kind == Delete && len(changes) > 0 && changes[0].Whole:
			changes = nil
		}
		if e.Kind == Pages && e.Last && parts[e.file] != nil {
			if e.Change.Whole {
				changes = nil
			}
			if e.Sequence > covered {
				changes = append(changes, Change{e.Change, parts[e.file]})
			}
			delete(parts, e.file)
		}
		finished[e.file] = changes
		if len(changes) == 0 {
			delete(finished, e.file)
		}
	}
	return finished
}

// All returns the changes by file that may be missing from the bucket.
func (c *Contents) All() (map[string]Changes, error) {
	return c.After(Latest)
}

// Missing returns the changes that a file lacks, if it has the bucket's state at a position in the primary's WAL.
// That state must be no older than the first change. Page images can be applied twice, so it only
// matters whether it is older than the last one.
func (all Changes) Missing(at dbfile.WALPosition) (Changes, error) {
	inLog := slices.ContainsFunc(all, func(c Change) bool { return at.Salt != 0 && (c.From.Salt == at.Salt || c.To.Salt == at.Salt) })
	switch {
	case !inLog && all[0].Whole: // the bucket has an earlier file of that name, or none
		return all, nil
	case !inLog && (at.Frames <= 0 || at.Salt == 0):
		return nil, ErrUnaligned
	case !inLog: // other programs have gone on into a later WAL
		return nil, nil
	}
	for i, c := range slices.Backward(all) {
		if at.Includes(c.To) {
			return all[i+1:], nil
		}
	}
	return all, nil
}

// AreIn reports whether a file whose WAL ends at a position is known to have every change.
func (all Changes) AreIn(at dbfile.WALPosition) bool { return at.Includes(all[len(all)-1].To) }

// Apply passes each change to a file.
func (all Changes) Apply(to dbfile.PageWriter) error {
	for _, c := range all {
		if err := c.apply(to); err != nil {
			return err
		}
	}
	return nil
}

func (c Change) apply(to dbfile.PageWriter) error {
	sized := false
	for _, part := range c.parts {
		r, err := part.read()
		if err != nil {
			return err
		}
		if !sized && r.PageSize > 0 {
			sized = true
			if err := to.Resize(c.Pages, r.PageSize); err != nil {
				return err
			}
		}
		for f := range r.frames() {
			if f.Number > 0 && f.Number <= c.Pages {
				if err := to.WritePage(f.Number, f.Page); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
