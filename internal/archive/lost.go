package archive

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const (
	lostDir       = "holdfast/lost/"
	lostFields    = "%08X-%016X-%d" // timeline, end, last commit
	givenUpSuffix = ".given-up"
)

// ErrLostCommits stops a prune while the archive has commits that the cluster lacks.
var ErrLostCommits = errors.New("the archive has commits that the cluster has lost")

func lostKey(t Tip) string {
	return lostDir + fmt.Sprintf(lostFields, uint32(t.Timeline), uint64(t.End), toMicros(t.LastCommit))
}

// PutLost records that the cluster goes on without the last commits before t.
func (a *Archive) PutLost(ctx context.Context, t Tip) error { return a.putMarker(ctx, lostKey(t)) }

// recordLost calls PutLost for each ancestor timeline that has commits beyond its fork and no
// record. An archive that returns from an image can bring those under a running primary.
func (x *Index) recordLost(ctx context.Context, own LocalWAL) error {
	h := own.History
	x, err := x.unfoldForks(ctx, h)
	if err != nil {
		return err
	}
	all := x.pieces()
	common := slices.DeleteFunc(slices.Clone(all), func(p piece) bool { return p.end > h.End(p.segment.Timeline) })
	for _, b := range h[:len(h)-1] {
		tip, fork := Tip{Timeline: b.Timeline}, h.End(b.Timeline)
		beyond := slices.DeleteFunc(slices.Clone(all), func(p piece) bool { return p.segment.Timeline != b.Timeline || p.end <= fork })
		before := slices.DeleteFunc(slices.Clone(common), func(p piece) bool { return p.end > fork })
		if !commitsAfterFork(own, before, beyond, fork) {
			continue
		}
		for _, p := range beyond {
			tip.End, tip.LastCommit = p.end, later(tip.LastCommit, p.lastCommit)
		}
		records, err := x.archive.Bucket.List(ctx, fmt.Sprintf("%s%08X-", lostDir, uint32(b.Timeline)), "")
		if err == nil && len(records) == 0 {
			err = x.archive.PutLost(ctx, tip)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// parseLost returns the records that nobody has given up.
func parseLost(objects []bucket.Object) (lost []Tip) {
	keys := keysOf(objects)
	for _, key := range keys {
		var t Tip
		var micros int64
		_, err := fmt.Sscanf(path.Base(key), lostFields, &t.Timeline, &t.End, &micros)
		if t.LastCommit = fromMicros(micros); err == nil && !strings.HasSuffix(key, givenUpSuffix) && !slices.Contains(keys, lostKey(t)+givenUpSuffix) {
			lost = append(lost, t)
		}
	}
	return lost
}

// WithoutLost returns the catalog as it is after GiveUp.
func (c *Catalog) WithoutLost(t xlog.Timeline) (*Catalog, error) {
	next := *c
	if next.Lost = slices.DeleteFunc(slices.Clone(c.Lost), func(l Tip) bool { return l.Timeline == t }); len(next.Lost) == len(c.Lost) {
		return nil, fmt.Errorf("timeline %d has no lost commits: `holdfast backup list` shows those that do", t)
	}
	return &next, nil
}

// GiveUp leaves the lost commits of a timeline to the ordinary retention.
func (a *Archive) GiveUp(ctx context.Context, c *Catalog, t xlog.Timeline) (err error) {
	for _, l := range c.Lost {
		if l.Timeline == t {
			err = errors.Join(err, a.putMarker(ctx, lostKey(l)+givenUpSuffix))
		}
	}
	return err
}

// LostError says where the lost commits are and what to do, or is nil if there are none.
func (c *Catalog) LostError() error {
	if len(c.Lost) == 0 {
		return nil
	}
	l := c.Lost[0]
	return fmt.Errorf("%w, up to %s. Read them with `holdfast branch create lost --timeline %d`. Nothing is pruned until you run `holdfast backup prune --give-up-timeline %[3]d`",
		ErrLostCommits, l.Reach(), l.Timeline)
}
