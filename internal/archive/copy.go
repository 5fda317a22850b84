package archive

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// CopyResult counts what Copy transferred.
type CopyResult struct {
	Objects  int      `json:"objects"`
	Bytes    int64    `json:"bytes"`
	EndLSN   xlog.LSN `json:"end_lsn"` // of the WAL in the copy
	Verified string   `json:"-"`       // see Retention
	// Corrupt has the keys of the objects that were left out because they do not match their checksums.
	Corrupt []string `json:"corrupt,omitempty"`
	// Damaged has the IDs of the backups that were left out because the listing shows damage.
	Damaged []string `json:"damaged_backups,omitempty"`
}

// Copy transfers what dst lacks, in the order in which a primary writes it, so
// that dst stays restorable throughout. It needs no private key.
//
// It refuses a dst with another history. Deletions do not propagate: prune dst with a retention at least as long as src's.
func Copy(ctx context.Context, dst, src *Archive, progress ProgressFunc) (CopyResult, error) {
	c := &copier{dst: dst, src: src, listings: &Mirror{}, progress: progress, checks: true}
	c.admit = c.admitEitherWay
	return c.copy(ctx)
}

func (c *copier) copy(ctx context.Context) (CopyResult, error) {
	c.corrupt = sizes{}
	for attempt := 1; ; attempt++ {
		// The primary deletes tails, and prune deletes backups, while the copy runs.
		if err := c.run(ctx); !errors.Is(err, bucket.ErrNotFound) || attempt == 5 {
			c.result.Corrupt = slices.Sorted(maps.Keys(c.corrupt))
			for _, size := range c.corrupt {
				c.result.Objects--
				c.result.Bytes -= size
			}
			return c.result, err
		}
		c.listings.src.ResetBackups()
		if attempt > 1 {
			c.listings.src.Reset()
		}
	}
}

type copier struct {
	dst, src *Archive
	listings *Mirror
	progress ProgressFunc
	result   CopyResult
	files    map[string]File // of the source's backups, by key
	checks   bool            // check all contents; a Mirror would fetch a corrupt backup again in each update
	misSized map[string]bool // the keys of the source's WAL that is not of the size that was uploaded
	mu       sync.Mutex      // guards corrupt
	corrupt  sizes           // of the objects left out
	total    int64           // an estimate of result.Bytes at the end

	admit func(context.Context, Relation) (bool, error) // is told how dst's WAL relates to src's
}

func (c *copier) run(ctx context.Context) error {
	catalog, err := c.listings.src.Load(ctx, c.src)
	if err != nil {
		return err
	}
	w := catalog.WAL
	c.misSized, c.result.Damaged = map[string]bool{}, nil
	if _, err := c.dst.claim(ctx, w.Identity); err != nil {
		return err
	}
	theirs, x, err := c.listings.dst.list(ctx, c.dst, w.Identity)
	if err != nil {
		return err
	}
	if err := c.checkHistory(ctx, w, x); err != nil {
		return err
	}
	have, err := c.listDestination(ctx, theirs, x)
	if err != nil {
		return err
	}
	c.total = c.result.Bytes + bytesToCopy(catalog, x, have)
	steps := []copyStep{catalog.lost}
	for _, t := range slices.Backward(slices.Sorted(maps.Keys(w.histories))) {
		steps = append(steps, copyStep{w.histories[t]})
	}
	if err := c.transfer(ctx, steps, have); err != nil {
		return err
	}
	newestTails, err := c.transferWAL(ctx, w, x)
	if err != nil {
		return err
	}
	if err := c.transferBackups(ctx, catalog, have); err != nil {
		return err
	}
	c.result.EndLSN = w.End
	if i := catalog.lastVerified(""); i >= 0 {
		c.result.Verified = catalog.Backups[i].ID
	}
	if err := c.transfer(ctx, newestTails, have); errors.Is(err, bucket.ErrNotFound) {
		c.result.EndLSN = w.LastArchived().End // the next copy brings the whole segment
	} else if err != nil {
		return err
	}
	from := x.firstWithTails()
	for key := range c.corrupt { // the tails may be all that dst has of such a segment
		name, _ := splitKey(key)
		if s, ok := wal.ParseSegment(name, w.Identity.SegmentSize); ok && s.Compare(from) >= 0 {
			from = successor(s)
		}
	}
	return c.dst.DeleteTails(ctx, w.Identity, w.History, from)
}

// bytesToCopy estimates what the destination lacks. x is its WAL.
func bytesToCopy(c *Catalog, x *Index, have sizes) (total int64) {
	for _, b := range c.Backups {
		if _, there := have[b.infoKey()]; !there && b.Damage == nil {
			total += b.StoredSize
		}
	}
	for s := range c.WAL.except(x.hasRun) {
		if x.entry(s).key == "" {
			total += c.WAL.storedSize(s)
		}
	}
	return total
}

// sizes has the sizes of objects by their keys.
type sizes map[string]int64

func (s sizes) add(objects ...bucket.Object) {
	for _, o := range objects {
		s[o.Key] = o.Size
	}
}

// listDestination returns the objects of dst other than folded WAL.
func (c *copier) listDestination(ctx context.Context, theirs *Catalog, x *Index) (sizes, error) {
	have := sizes{}
	have.add(slices.Collect(maps.Values(x.histories))...)
	for _, e := range x.segments {
		have.addWAL(e)
	}
	for _, b := range slices.Concat(theirs.Backups, theirs.unfinished) {
		have.add(b.objects...)
	}
	for _, dir := range []string{settingsDir, lostDir} {
		objects, err := c.dst.Bucket.List(ctx, dir, "")
		if err != nil {
			return nil, err
		}
		have.add(objects...)
	}
	return have, nil
}

// firstWithTails returns the first segment that has tails, or else the last one.
func (x *Index) firstWithTails() (first xlog.Segment) {
	for _, s := range slices.Backward(x.sorted()) {
		if len(x.segments[s].tails) > 0 || first.End == 0 {
			first = s
		}
	}
	return first
}

// copyStep is a set of objects that may be copied in parallel.
type copyStep []bucket.Object

// transferWAL copies all but the tails after the last archived segment, which it returns. x is dst's WAL.
func (c *copier) transferWAL(ctx context.Context, w *Stream, x *Index) (newestTails []copyStep, err error) {
	archived := w.LastArchived()
	batch := make([]xlog.Segment, 0, MaxBatch)
	flush := func() error {
		steps, there := []copyStep{nil}, sizes{}
		for _, s := range batch {
			e, srcErr := w.resolve(ctx, s)
			theirs, err := x.resolve(ctx, s)
			if err = cmp.Or(srcErr, err); err != nil {
				return err
			}
			there.addWAL(theirs)
			if err := c.compareSizes(ctx, e, theirs, there); err != nil {
				return err
			}
			for _, o := range e.objects {
				switch isTail := strings.HasPrefix(o.Key, tailDir); {
				case strings.HasPrefix(o.Key, walDir):
					steps[0] = append(steps[0], o)
				case isTail && e.key != "":
				case isTail && s.Compare(archived) > 0:
					newestTails = append(newestTails, copyStep{o})
				default:
					steps = append(steps, copyStep{o})
				}
			}
		}
		before := c.result.Objects
		err := c.transfer(ctx, steps, there)
		if c.result.Objects > before && batch[0].Compare(x.recent) < 0 {
			c.listings.dst.Reset() // or its next listing would still lack these
		}
		batch = batch[:0]
		return err
	}
	for s := range w.except(x.hasRun) {
		if batch = append(batch, s); len(batch) == MaxBatch {
			if err := flush(); err != nil {
				return nil, err
			}
		}
	}
	err = flush()
	return newestTails, err
}

func (c *copier) transferBackups(ctx context.Context, catalog *Catalog, have sizes) error {
	var steps []copyStep
	for _, s := range catalog.settings {
		steps = append(steps, copyStep{s.Object})
	}
	c.files = map[string]File{}
	for _, b := range catalog.Backups {
		if _, there := have[b.infoKey()]; b.Damage != nil && !there {
			c.result.Damaged = append(c.result.Damaged, b.ID)
		}
		steps = append(steps, b.copySteps()...)
		for _, f := range b.Files {
			c.files[f.Key] = f
		}
	}
	before := c.result.Objects
	err := c.transfer(ctx, steps, have)
	if c.result.Objects > before {
		c.listings.dst.ResetBackups()
	}
	return err
}

func (b Backup) copySteps() []copyStep {
	if b.Damage != nil { // which includes that of an ancestor
		return nil
	}
	var files, info, done copyStep
	for _, o := range b.objects {
		switch "/" + path.Base(o.Key) {
		case verificationName: // it says nothing about the copy
		case infoName:
			info = append(info, o)
		case doneName:
			done = append(done, o)
		default:
			files = append(files, o)
		}
	}
	return []copyStep{files, info, done}
}

// transfer replaces an object only if have says that it is shorter than in src.
func (c *copier) transfer(ctx context.Context, steps []copyStep, have sizes) error {
	for _, step := range steps {
		g, ctx := errgroup.WithContext(ctx)
		g.SetLimit(2) // each upload may buffer 32 MB
		for _, o := range step {
			if size, ok := have[o.Key]; ok && size >= o.Size {
				continue
			}
			g.Go(func() error { return c.transferObject(ctx, o) })
			c.result.Objects++
			c.result.Bytes += o.Size
			c.progress.Report("copying", c.result.Bytes, max(c.total, c.result.Bytes))
		}
		if err := g.Wait(); err != nil {
			return err
		}
	}
	return nil
}
