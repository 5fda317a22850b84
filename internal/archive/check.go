package archive

import (
	"cmp"
	"context"
	"errors"
	"io"
	"iter"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Check downloads the given backups with their ancestors, and the WAL from the oldest of them on, and
// returns every object that is missing or corrupt. An error means that it could
// not find out.
func (a *Archive) Check(ctx context.Context, c *Catalog, backups []Backup, jobs int, progress ProgressFunc) ([]*DamageError, error) {
	var mu sync.Mutex
	var done, total int64
	found := map[string]*DamageError{}
	caller := ctx
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(min(jobs, 1+int(2*readAhead/c.WAL.Identity.SegmentSize)))
	check := func(size int64, read func() error) {
		g.Go(func() error {
			err := read()
			mu.Lock()
			defer mu.Unlock()
			done += size
			progress.Report("checking objects", done, total)
			if d, ok := errors.AsType[*DamageError](err); ok {
				found[d.Key], err = d, nil
			}
			return err
		})
	}
	from, native := c.WAL.End, false
	for _, b := range backups {
		for _, d := range c.listedDamage(b) {
			check(0, func() error { return d })
		}
		if c.OnTimeline(b) {
			from = min(from, b.BeginLSN)
		}
	}
	files := filesOf(backups)
	mu.Lock()
	for _, f := range files {
		native, total = native || f.SHA256 != "", total+f.Size
	}
	for s := range c.WAL.storedFrom(from) {
		total += c.WAL.storedSize(s)
	}
	mu.Unlock()
	for _, f := range files {
		check(f.Size, func() error { return a.Read(ctx, f, func(io.Reader) error { return nil }) })
	}
	for s, end := range c.WAL.storedFrom(from) {
		if ctx.Err() == nil {
			check(c.WAL.storedSize(s), func() error { _, err := c.WAL.ReadSegment(ctx, s, end); return err })
		}
	}
	for t := c.Timeline(); t > 1; t-- {
		if _, listed := c.WAL.histories[t]; listed || native {
			check(0, func() error { _, err := a.ReadHistory(ctx, t); return err })
		}
	}
	if native {
		check(0, func() error { _, err := getJSON[Identity](ctx, a, identityKey); return err })
	}
	if err := cmp.Or(g.Wait(), caller.Err()); err != nil {
		return nil, err
	}
	return slices.SortedFunc(maps.Values(found), func(a, b *DamageError) int { return strings.Compare(a.Key, b.Key) }), nil
}

// filesOf returns the files of the backups and of their ancestors, each once.
func filesOf(backups []Backup) (files []File) {
	seen := map[string]bool{}
	for _, b := range backups {
		for _, part := range b.Chain() {
			if !seen[part.ID] {
				seen[part.ID], files = true, append(files, part.Files...)
			}
		}
	}
	return files
}

// storedFrom yields the stream's segments that have WAL after from, and where that ends in each.
func (w *Stream) storedFrom(from xlog.LSN) iter.Seq2[xlog.Segment, xlog.LSN] {
	return func(yield func(xlog.Segment, xlog.LSN) bool) {
		for s := range w.except(func(r run) bool { return r.last.End <= from }) {
			if child := w.Segment(s.Start); !w.entry(child).hasWAL() {
				s = child // it may inherit the tails of s
			}
			if end, _ := w.inherited(s, w.entry(s)).stored(s); end > max(from, s.Start) && s == w.Segment(s.Start) && !yield(s, end) {
				return
			}
		}
	}
}

// listedDamage returns what b needs and the listing lacks. A recorded gap is
// accepted once a later backup exists.
func (c *Catalog) listedDamage(b Backup) (damage []*DamageError) {
	if b.Damage != nil {
		damage = append(damage, b.Damage)
	}
	if !c.OnTimeline(b) {
		return damage
	}
	for _, g := range c.WAL.Gaps(b.BeginLSN) {
		if g.Start >= b.EndLSN && (g.Recorded && g.Start < c.Backups[len(c.Backups)-1].BeginLSN || c.standsAlone(b)) {
			break
		}
		damage = append(damage, g.Damage())
	}
	return damage
}

// Needs reports whether a restore from b to the end of the WAL reads this key.
func (c *Catalog) Needs(b Backup, key string) bool {
	name := path.Base(key)
	if s, ok := wal.ParseSegment(name[:min(len(name), segmentNameLength)], c.WAL.Identity.SegmentSize); ok {
		return s.End > b.BeginLSN
	}
	return b.needs(path.Base(path.Dir(key)))
}
