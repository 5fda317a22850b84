package archive

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

const (
	lostDir       = "holdfast/lost/"
	lostFields    = "%08X-%016X-%d" // timeline, end, last commit
	givenUpSuffix = ".given-up"
)

// ErrLostCommits stops a prune while the archive has commits that the cluster lacks.
var ErrLostCommits = errors.New("the archive has commits that the cluster has lost")

func lostKey(t archiveapi.Tip) string {
	return lostDir + fmt.Sprintf(lostFields, uint32(t.Timeline), uint64(t.End), toMicros(t.LastCommit))
}

// PutLost records that the cluster has lost the last commits before t.
func (a *Archive) PutLost(ctx context.Context, t archiveapi.Tip) error {
	return a.putMarker(ctx, lostKey(t))
}

// recordLost calls PutLost for each ancestor timeline that has commits after its fork and no record
// yet. Such commits can appear under a running primary, if the archive is reverted to an image.
func (x *Index) recordLost(ctx context.Context, own LocalWAL) error {
	history := own.History
	x, err := x.unfoldForks(ctx, history)
	if err != nil {
		return err
	}
	pieces := x.pieces()
	common := slices.DeleteFunc(slices.Clone(pieces), func(p piece) bool { return p.end > history.End(p.segment.Timeline) })
	for _, b := range history[:len(history)-1] {
		if slices.Contains(own.RolledBack, b.Timeline) {
			continue
		}
		fork := history.End(b.Timeline)
		beforeFork := slices.DeleteFunc(slices.Clone(common), func(p piece) bool { return p.end > fork })
		afterFork := slices.DeleteFunc(slices.Clone(pieces), func(p piece) bool { return p.segment.Timeline != b.Timeline || p.end <= fork })
		if !commitsAfterFork(own, beforeFork, afterFork, fork) {
			continue
		}
		tip := archiveapi.Tip{Timeline: b.Timeline}
		for _, p := range afterFork {
			tip.End, tip.LastCommit = p.end, timemath.Later(tip.LastCommit, p.lastCommit)
		}
		if err := x.archive.putLostOnce(ctx, tip); err != nil {
			return fmt.Errorf("record the lost commits of timeline %d: %w", b.Timeline, err)
		}
	}
	return nil
}

// putLostOnce calls PutLost unless the timeline of t already has a record.
func (a *Archive) putLostOnce(ctx context.Context, t archiveapi.Tip) error {
	records, err := a.Bucket.List(ctx, fmt.Sprintf("%s%08X-", lostDir, uint32(t.Timeline)), "")
	if err != nil || len(slices.DeleteFunc(records, isRollback)) > 0 {
		return err
	}
	return a.PutLost(ctx, t)
}

// parseLost returns the records that nobody has given up.
func parseLost(objects []bucket.Object) (lost []archiveapi.Tip) {
	keys := keysOf(objects)
	for _, key := range keys {
		t, err := parseLostTip(path.Base(key))
		if err != nil {
			continue
		}
		givenUp := strings.HasSuffix(key, givenUpSuffix) || slices.Contains(keys, lostKey(t)+givenUpSuffix)
		if !givenUp {
			lost = append(lost, t)
		}
	}
	return lost
}

func parseLostTip(name string) (t archiveapi.Tip, err error) {
	var micros int64
	_, err = fmt.Sscanf(name, lostFields, &t.Timeline, &t.End, &micros)
	t.LastCommit = fromMicros(micros)
	return t, err
}

// WithoutLost returns the catalog as it is after GiveUp.
func (c *Catalog) WithoutLost(t xlog.Timeline) (*Catalog, error) {
	next := *c
	next.Lost = slices.DeleteFunc(slices.Clone(c.Lost), func(l archiveapi.Tip) bool { return l.Timeline == t })
	if len(next.Lost) == len(c.Lost) {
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
