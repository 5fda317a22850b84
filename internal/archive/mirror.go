package archive

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// This file keeps two histories from meeting in a copy of an archive.

const pairKey = "holdfast/pair.json"

// pair has the same ID in an archive and in its mirror. It vouches for the mirror once the WAL
// that could has been pruned.
type pair struct {
	ID string `json:"id"`
}

func (a *Archive) readPair(ctx context.Context) (pair, error) {
	p, err := getJSON[pair](ctx, a, pairKey)
	if IsDamage(err) {
		return pair{}, nil
	}
	return p, err
}

// Mirror keeps one archive a copy of another. It lists both as a Tracker does.
type Mirror struct {
	Progress ProgressFunc
	src, dst Tracker
}

// ResetBackups makes the next update list all backups of both archives.
func (m *Mirror) ResetBackups() {
	m.src.ResetBackups()
	m.dst.ResetBackups()
}

// Catalog returns that of the copy.
func (m *Mirror) Catalog(ctx context.Context, dst *Archive) (*Catalog, error) {
	return m.dst.Load(ctx, dst)
}

// CheckComplete fails if a restore of the latest commit from dst needs WAL that an update left out.
func (m *Mirror) CheckComplete(ctx context.Context, dst *Archive, r CopyResult) error {
	if len(r.Corrupt) == 0 {
		return nil
	}
	c, err := m.Catalog(ctx, dst)
	if err == nil && (c.NeedsBackup() || c.WAL.End < r.EndLSN || slices.ContainsFunc(r.Corrupt, c.latestNeeds)) {
		err = fmt.Errorf("%s is corrupt in the source: if that lasts, run `holdfast backup create`", r.Corrupt[len(r.Corrupt)-1])
	}
	return err
}

// latestNeeds reports whether a restore from the newest backup reads this complete segment.
func (c *Catalog) latestNeeds(key string) bool {
	return strings.HasPrefix(key, walDir) && c.Needs(c.Backups[len(c.Backups)-1], key)
}

// Update is Copy for a dst that only ever follows src. It also fails if dst has later WAL, or has
// followed another archive and cannot be compared. seen is what the caller found by its own comparison.
func (m *Mirror) Update(ctx context.Context, dst, src *Archive, seen Relation) (CopyResult, error) {
	c := &copier{dst: dst, src: src, listings: m, progress: m.Progress}
	c.admit = func(ctx context.Context, r Relation) (bool, error) {
		own, srcErr := src.readPair(ctx)
		theirs, err := dst.readPair(ctx)
		switch err = errors.Join(srcErr, err); {
		case err != nil:
			return false, err
		case r == Conflict || seen == Conflict: // the refusal must outlast the WAL that shows it
			_ = src.Bucket.Delete(ctx, pairKey)
			return false, nil
		case theirs.ID != "" && theirs == own:
			return true, nil
		case theirs.ID != "" && r == Unknown && seen != Contained:
			return false, nil
		}
		own.ID = rand.Text()
		if err := putJSON(ctx, src, pairKey, own); err != nil {
			return false, err
		}
		return true, putJSON(ctx, dst, pairKey, own)
	}
	return c.copy(ctx)
}

// checkHistory fails unless w may be copied to dst, whose WAL is x.
func (c *copier) checkHistory(ctx context.Context, w *Stream, x *Index) error {
	r, err := w.relationOf(ctx, x)
	if r == Conflict && err == nil { // another copy may have run since w was listed
		var again *Catalog
		if again, err = c.listings.src.Load(ctx, c.src); err == nil {
			r, err = again.WAL.relationOf(ctx, x)
		}
	}
	if err != nil {
		return err
	}
	if ok, err := c.admit(ctx, r); ok || err != nil {
		return err
	}
	return fmt.Errorf("%s: %w (it has commits, up to %s, that the source is not seen to have): read them with `holdfast branch create lost --from %[1]s`, and copy to another URL",
		c.dst.URL(), ErrOtherCluster, x.Tip().Reach())
}

// admitEitherWay also lets an older copy repair the archive that it came from.
func (c *copier) admitEitherWay(ctx context.Context, r Relation) (bool, error) {
	if r != Conflict {
		return true, nil
	}
	src, srcErr := c.src.Load(ctx, 0)
	dst, err := c.dst.Load(ctx, 0)
	if err = errors.Join(srcErr, err); err != nil {
		return false, err
	}
	r, err = dst.WAL.relationOf(ctx, src.WAL.Index)
	return r != Conflict, err
}

// relationOf finds out whether w has all WAL of another archive. It never returns Forked.
func (w *Stream) relationOf(ctx context.Context, other *Index) (Relation, error) {
	for s := range other.except(w.hasRun) {
		if w.entry(s).sha256 == "" {
			continue
		}
		own, ownErr := w.resolve(ctx, s)
		e, err := other.resolve(ctx, s)
		if err = cmp.Or(ownErr, err); err != nil {
			return Unknown, err
		} else if own.sha256 != "" && e.sha256 != "" && own.sha256 != e.sha256 {
			return Conflict, nil
		}
	}
	theirs := other.pieces()
	if len(theirs) == 0 {
		return Empty, nil
	}
	last := theirs[len(theirs)-1]
	s := last.segment
	if w.entry(s).reached(s) < last.end {
		if last.end > min(w.End, w.History.End(s.Timeline)) {
			return Conflict, nil
		}
		s = w.Segment(s.Start)
	}
	if last.digest == "" {
		return Unknown, nil
	}
	x, err := w.unfoldAt(ctx, []xlog.Segment{s})
	if err != nil {
		return Unknown, err
	}
	if slices.ContainsFunc(x.pieces(), func(p piece) bool { return p.end == last.end && p.digest == last.digest }) {
		return Contained, nil
	}
	switch data, err := w.ReadSegment(ctx, s, last.end); {
	case IsDamage(err) || errors.Is(err, ErrEncrypted):
		return Unknown, nil
	case err != nil:
		return Unknown, err
	case Digest(data) != last.digest:
		return Conflict, nil
	}
	return Contained, nil
}
