package archive

import (
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// CopyResult counts what Copy transferred.
type CopyResult struct {
	Objects  int      `json:"objects"`
	Bytes    int64    `json:"bytes"`
	EndLSN   xlog.LSN `json:"end_lsn"` // of the WAL in the copy
	Verified string   `json:"-"`       // see Retention
}

// Copy transfers what dst lacks, in the order in which a primary writes it, so
// that dst stays restorable throughout. It needs no private key.
//
// It refuses a dst with another history. Deletions do not propagate: prune dst with a retention at least as long as src's.
func Copy(ctx context.Context, dst, src *Archive, progress ProgressFunc) (CopyResult, error) {
	c := &copier{dst: dst, src: src, progress: progress}
	c.admit = c.admitEitherWay
	return c.copy(ctx)
}

func (c *copier) copy(ctx context.Context) (CopyResult, error) {
	c.have = map[string]int64{}
	for attempt := 1; ; attempt++ {
		// The primary deletes tails, and prune deletes backups, while the copy runs.
		if err := c.run(ctx); !errors.Is(err, bucket.ErrNotFound) || attempt == 5 {
			return c.result, err
		}
	}
}

type copier struct {
	dst, src *Archive
	progress ProgressFunc
	have     map[string]int64 // the sizes of the objects in dst
	result   CopyResult

	admit func(context.Context, Relation) (bool, error) // is told how dst's WAL relates to src's
}

func (c *copier) run(ctx context.Context) error {
	catalog, err := c.src.Load(ctx, 0)
	if err != nil {
		return err
	}
	w := catalog.WAL
	if _, err := c.dst.claim(ctx, w.Identity); err != nil {
		return err
	}
	x, err := c.dst.ListWAL(ctx, w.Identity, xlog.Segment{})
	if err != nil {
		return err
	}
	if err := c.checkHistory(ctx, w, x); err != nil {
		return err
	}
	listed, err := c.listDestination(ctx, x)
	if err != nil {
		return err
	}
	steps, newestTails := w.copySteps()
	steps = append([]copyStep{catalog.lost}, steps...)
	for _, s := range catalog.settings {
		steps = append(steps, copyStep{s.Object})
	}
	for _, b := range catalog.Backups {
		steps = append(steps, b.copySteps()...)
	}
	if err := c.transfer(ctx, steps); err != nil {
		return err
	}
	c.result.EndLSN = w.End
	if i := catalog.lastVerified(""); i >= 0 {
		c.result.Verified = catalog.Backups[i].ID
	}
	if err := c.transfer(ctx, newestTails); errors.Is(err, bucket.ErrNotFound) {
		c.result.EndLSN = w.LastArchived().End // the next copy brings the whole segment
	} else if err != nil {
		return err
	}
	return c.dst.DeleteTails(ctx, w.Identity, w.History, listed)
}

// listDestination fills c.have, and returns the first segment that has tails.
func (c *copier) listDestination(ctx context.Context, x *Index) (withTails xlog.Segment, err error) {
	objects := slices.Collect(maps.Values(x.histories))
	for _, s := range slices.Backward(x.sorted()) {
		if objects = append(objects, x.segments[s].objects...); len(x.segments[s].tails) > 0 || withTails.End == 0 {
			withTails = s
		}
	}
	for _, dir := range []string{extrasDir, baseDir, settingsDir, lostDir} {
		more, err := c.dst.Bucket.List(ctx, dir, "")
		if err != nil {
			return withTails, err
		}
		objects = append(objects, more...)
	}
	for _, o := range objects {
		c.have[o.Key] = o.Size
	}
	return withTails, nil
}

// copyStep is a set of objects that may be copied in parallel.
type copyStep []bucket.Object

func (w *Stream) copySteps() (steps, newestTails []copyStep) {
	for _, t := range slices.Backward(slices.Sorted(maps.Keys(w.histories))) {
		steps = append(steps, copyStep{w.histories[t]})
	}
	archived := w.LastArchived()
	for batch := range slices.Chunk(w.sorted(), MaxBatch) {
		var files copyStep
		var ordered []copyStep
		for _, s := range batch {
			e := w.segments[s]
			for _, o := range e.objects {
				switch isTail := strings.HasPrefix(o.Key, tailDir); {
				case strings.HasPrefix(o.Key, walDir):
					files = append(files, o)
				case isTail && e.key != "":
				case isTail && s.Compare(archived) > 0:
					newestTails = append(newestTails, copyStep{o})
				default:
					ordered = append(ordered, copyStep{o})
				}
			}
		}
		steps = append(append(steps, files), ordered...)
	}
	return steps, newestTails
}

func (b Backup) copySteps() []copyStep {
	if b.Damage != nil {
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

// transfer replaces an object only if it is shorter than in src, so that truncation in dst is
// repaired and damage in src does not spread.
func (c *copier) transfer(ctx context.Context, steps []copyStep) error {
	for _, step := range steps {
		g, ctx := errgroup.WithContext(ctx)
		g.SetLimit(2) // each upload may buffer 32 MB
		for _, o := range step {
			if size, ok := c.have[o.Key]; ok && size >= o.Size {
				continue
			}
			g.Go(func() error {
				body, err := c.src.Bucket.Get(ctx, o.Key)
				if err != nil {
					return err
				}
				return errors.Join(c.dst.Bucket.Put(ctx, o.Key, body), body.Close())
			})
			c.result.Objects++
			c.result.Bytes += o.Size
			c.progress.Report("copying", c.result.Bytes, 0)
		}
		if err := g.Wait(); err != nil {
			return err
		}
	}
	return nil
}
