package archive

import (
	"context"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

const (
	walDir      = "wals/"
	checksumDir = "holdfast/checksums/"
	tailDir     = "holdfast/tail/"
	gapDir      = "holdfast/gaps/"

	// What follows the segment's name in keys under the last three.
	checksumFields = "-%d-%s"              // last commit, SHA-256
	tailFields     = "-%016X-%08X-%08X-%d" // epoch, start offset, end offset, last commit
	sizeField      = "-%d"                 // of the object; follows tailFields, and may be absent
	digestField    = "-%s"                 // see Digest; follows sizeField, and may be absent
	gapFields      = "-%016X"              // end

	segmentNameLength = 24
)

// MaxBatch is how many segments a writer may upload before their checksums.
// Readers rely on it to tell an interrupted batch from a lost segment.
const MaxBatch = 4

func segmentPath(s xlog.Segment) string { return s.Name()[:16] + "/" + s.Name() }

func toMicros(t time.Time) int64 { return max(t.UnixMicro(), 0) }

func fromMicros(n int64) time.Time {
	if n == 0 {
		return time.Time{}
	}
	return time.UnixMicro(n).UTC()
}

// SegmentData is a complete segment.
type SegmentData struct {
	xlog.Segment
	Data []byte
}

// PutSegments stores up to MaxBatch consecutive segments in parallel, then
// their checksums in order. A segment counts as archived once it has one.
func (a *Archive) PutSegments(ctx context.Context, batch []SegmentData) error {
	keys, sizes := make([]string, len(batch)), make([]int64, len(batch))
	var g errgroup.Group
	for i, s := range batch {
		g.Go(func() (err error) {
			sum := checksum(s.Data)
			if err := a.checkUnclaimed(ctx, s.Segment, sum); err != nil {
				return err
			}
			keys[i] = checksumDir + segmentPath(s.Segment) + fmt.Sprintf(checksumFields, toMicros(s.lastCommit()), sum)
			sizes[i], err = a.putCompressed(ctx, walDir+segmentPath(s.Segment)+a.dataSuffix(), s.Data)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	for i, key := range keys {
		if err := a.Bucket.Put(ctx, key, strings.NewReader(fmt.Sprintln(sizes[i]))); err != nil {
			return err
		}
	}
	return nil
}

// checkUnclaimed fails if another history has stored a segment of that name.
func (a *Archive) checkUnclaimed(ctx context.Context, s xlog.Segment, sum string) error {
	x := newIndex(a, Identity{SegmentSize: uint64(s.Size())})
	if err := x.list(ctx, checksumDir+segmentPath(s), "", x.addChecksum); err != nil {
		return err
	}
	if have := x.segments[s].sha256; have != "" && have != sum {
		return &archiveapi.Divergence{Tip: x.Tip()}
	}
	return nil
}

// lastCommit returns the latest commit time in the readable part of the segment.
func (s SegmentData) lastCommit() (last time.Time) {
	_ = wal.NewScanner(s.Start, s.Size()).Scan(s.Data, func(r wal.Record) {
		if t, ok := (xlog.Record{Record: r}).CommitTime(); ok {
			last = timemath.Later(last, t)
		}
	})
	return last
}

// putMarker stores an empty object, whose key is all that it says.
func (a *Archive) putMarker(ctx context.Context, key string) error {
	return a.Bucket.Put(ctx, key, strings.NewReader(""))
}

// PutTail stores WAL of an unfinished segment, starting at start. lastCommit is
// the time of the newest commit up to its end, or zero if unknown. digest is
// that of the segment up to there.
func (a *Archive) PutTail(ctx context.Context, s xlog.Segment, epoch uint64, start xlog.LSN, data []byte, lastCommit time.Time, digest string) error {
	offset := int(start - s.Start)
	key := tailDir + s.Name() + fmt.Sprintf(tailFields, epoch, offset, offset+len(data), toMicros(lastCommit))
	body, err := a.compress(a.dataSuffix(), data)
	if err != nil {
		return err
	}
	return a.Bucket.Put(ctx, key+fmt.Sprintf(sizeField+digestField, body.Len(), digest)+a.dataSuffix(), body)
}

// DeleteTails deletes the tail objects that stored segments of h have replaced,
// from segment from on. It keeps those of other timelines, and those that run past a fork.
func (a *Archive) DeleteTails(ctx context.Context, id Identity, h xlog.History, from xlog.Segment) error {
	x := newIndex(a, id)
	if err := x.list(ctx, tailDir, tailsFrom(from), x.addTail); err != nil {
		return err
	}
	var keys []string
	for s, e := range x.segments {
		if e.reached(s) > h.End(s.Timeline) {
			continue
		}
		sums, err := a.Bucket.List(ctx, checksumDir+segmentPath(h.Segment(s.Start, s.Size())), "")
		if err != nil {
			return err
		}
		if len(sums) > 0 {
			keys = append(keys, keysOf(e.objects)...)
		}
	}
	return a.Bucket.Delete(ctx, keys...)
}

func keysOf(objects []bucket.Object) []string {
	keys := make([]string, len(objects))
	for i, o := range objects {
		keys[i] = o.Key
	}
	return keys
}

// PutGap records that PostgreSQL removed the segments from first up to end
// before they were archived.
func (a *Archive) PutGap(ctx context.Context, first xlog.Segment, end xlog.LSN) error {
	return a.putMarker(ctx, gapDir+first.Name()+fmt.Sprintf(gapFields, uint64(end)))
}
