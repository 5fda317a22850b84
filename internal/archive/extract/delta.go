package extract

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/archive/repair"
)

// Delta is the result of Over.
type Delta struct {
	Dir        *repair.Dir
	Downloaded int64
	NoHashes   error // why the whole backup was downloaded, if it was
}

// Over makes directories that have files equal to the backup, and leaves them blocked. It compares the
// pages with the backup's page hashes, and downloads only the objects that have a differing one.
// Without hashes it downloads everything, and still writes only what differs. See repair.Begin for ignored.
func Over(ctx context.Context, o Options, ignored ...string) (d Delta, err error) {
	if d.Dir, err = repair.Begin(ctx, o.Roots, ignored...); err != nil {
		return d, err
	}
	x := &extraction{Options: o, target: usedDirs{d.Dir}, needed: map[string]bool{}}
	c := &comparison{extraction: x, dir: d.Dir}
	err = c.run(ctx)
	x.total = o.Backup.Size - c.matched.Load()
	if errors.Is(err, archive.ErrNoHashes) {
		d.NoHashes = err
		d.Dir, err = repair.Begin(ctx, o.Roots, ignored...) // forgets what the hashes listed
		x = &extraction{Options: o, target: usedDirs{d.Dir}, total: o.Backup.Size}
	}
	if err != nil {
		return d, err
	}
	if err := x.run(ctx); err != nil {
		return d, err
	}
	d.Downloaded = x.downloaded.Load()
	if err := d.Dir.Prune(ctx); err != nil {
		return d, err
	}
	return d, o.checkLastFile(d.Dir.Has(pagelist.Path{Name: controlFile}))
}

// usedDirs is a target that has files already.
type usedDirs struct{ dir *repair.Dir }

func (d usedDirs) create(e pagelist.Entry) (file, error) {
	if d.dir.Ignores(e.Path) {
		return nil, nil
	}
	if _, err := d.dir.Place(e); err != nil || e.Dir {
		return nil, err
	}
	return d.open(e.Path), nil
}

func (d usedDirs) open(p pagelist.Path) file             { return usedFile{d.dir.Open(p)} }
func (d usedDirs) link(p pagelist.Path, to string) error { return d.dir.PlaceLink(p, to) }

type usedFile struct{ *repair.File }

func (f usedFile) finish(bool) error { return f.Close() }

// comparison defines the files of an extraction from the backup's hashes. It marks the pages that
// match as written, and the objects that have any other as needed.
type comparison struct {
	*extraction
	dir    *repair.Dir
	listed pagelist.Assembly // has the pages whose newest hash has been read
	key    archive.HashKey
	group  errgroup.Group

	compared, matched atomic.Int64
	mu                sync.Mutex // guards needed
}

func (c *comparison) run(ctx context.Context) (err error) {
	if c.key, err = c.Archive.ReadHashKey(ctx, c.Backup); err != nil {
		return err
	}
	c.group.SetLimit(c.Jobs)
	for i, b := range c.Backup.Chain() {
		err = c.Archive.WalkHashes(ctx, b, func(object string, e pagelist.Entry, hashes pagelist.Source) error {
			if i == 0 {
				if err := c.define(e); err != nil {
					return err
				}
			}
			if f := c.listed.File(e.Path); f != nil && !e.Dir {
				return f.Fill(hashWriter{c, object, f.Entry}, pagelist.Hashes, hashes, make([]byte, 512*pagelist.HashSize), func(int) {})
			}
			return nil
		})
		if err != nil {
			break
		}
	}
	if err = cmp.Or(c.group.Wait(), err); err != nil {
		return err
	}
	if err := c.listed.Check(); err != nil {
		return fmt.Errorf("%w: %w", archive.ErrNoHashes, err)
	}
	return c.dir.Prune(ctx) // first, to make room
}

func (c *comparison) define(e pagelist.Entry) error {
	if c.dir.Ignores(e.Path) {
		return nil
	}
	if _, err := c.dir.Place(e); err != nil || e.Dir {
		return err
	}
	_, listedErr := c.listed.Add(e)
	_, err := c.files.Add(e)
	return cmp.Or(listedErr, err)
}

// hashWriter takes runs of a file's hashes, and compares the pages in the background.
type hashWriter struct {
	*comparison
	object string
	entry  pagelist.Entry
}

func (w hashWriter) WriteAt(hashes []byte, offset int64) (int, error) {
	hashes = bytes.Clone(hashes)
	w.group.Go(func() error {
		file, hasher, n := w.dir.Open(w.entry.Path), pagelist.NewHasher(w.key), offset/pagelist.HashSize
		state, differs, done := w.files.File(w.entry.Path), false, int64(0)
		for hash := range slices.Chunk(hashes, pagelist.HashSize) {
			length := w.entry.PageLength(n)
			if page := file.Page(n, length); page != nil && bytes.Equal(hasher.Hash(page), hash) {
				state.Keep(n)
				w.matched.Add(int64(length))
			} else {
				differs = true
			}
			n, done = n+1, done+int64(length)
		}
		w.Progress.Report("comparing the files with the backup", w.compared.Add(done), w.Backup.Size)
		w.mu.Lock()
		defer w.mu.Unlock()
		w.needed[w.object] = w.needed[w.object] || differs
		return file.Close()
	})
	return len(hashes), nil
}
