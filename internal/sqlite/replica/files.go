package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path"
	"slices"
	"sort"
	"strconv"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/ltxfile"
)

// File is an LTX file: the pages that a range of Litestream's transactions changed.
type File struct {
	Key      string
	Min, Max uint64

	// A listing also gives these.
	Level    int
	Size     int64
	Modified time.Time
}

// SnapshotLevel is the compaction level of Litestream's snapshots.
const SnapshotLevel = 9

// levels is the key prefix that a one-digit compaction level completes.
func (r *Replica) levels(epoch uint64) string {
	if r.directory {
		return Dir(epoch) + "ltx/"
	}
	return Dir(epoch) + "000"
}

// Increment names the level 0 file that leads to p.
func (r *Replica) Increment(p Position) File {
	return File{Key: r.fileKey(p.Epoch, 0, p.TXID, p.TXID), Min: p.TXID, Max: p.TXID}
}

// FileAt names a file of an epoch.
func (r *Replica) FileAt(epoch uint64, level int, first, last uint64) File {
	return File{Key: r.fileKey(epoch, level, first, last), Min: first, Max: last, Level: level}
}

// Level lists the files of one level that begin at the TXID from or later. It follows no pointer.
func (r *Replica) Level(ctx context.Context, epoch uint64, level int, from uint64) ([]File, error) {
	prefix, after := fmt.Sprint(r.levels(epoch), level, "/"), ""
	if from > 0 {
		after = prefix + ltx.TXID(from).String()
	}
	return r.listFiles(ctx, prefix, after)
}

// Store uploads a file of any size.
func (r *Replica) Store(ctx context.Context, f File, body io.Reader) error {
	return r.plain.Put(ctx, f.Key, body)
}

// Increments lists the level 0 files after p. Litestream always keeps the last one.
func (r *Replica) Increments(ctx context.Context, p Position) ([]File, error) {
	return r.listFiles(ctx, r.levels(p.Epoch)+"0/", r.Increment(p).Key)
}

func (r *Replica) listFiles(ctx context.Context, prefix, after string) ([]File, error) {
	objects, err := r.List(ctx, prefix, after)
	var files []File
	for _, o := range objects {
		if first, last, err := ltx.ParseFilename(path.Base(o.Key)); err == nil {
			level, _ := strconv.Atoi(path.Base(path.Dir(o.Key)))
			files = append(files, File{o.Key, uint64(first), uint64(last), level, o.Size, o.Modified})
		}
	}
	return sortFiles(files), err
}

func sortFiles(files []File) []File {
	slices.SortStableFunc(files, func(a, b File) int { return cmp.Or(cmp.Compare(a.Max, b.Max), cmp.Compare(a.Level, b.Level)) })
	return files
}

// Header reads the header of f.
func (r *Replica) Header(ctx context.Context, f File) (h ltx.Header, err error) {
	var data []byte
	err = r.Download(ctx, f.Key, func(body io.Reader) (err error) {
		data, err = io.ReadAll(io.LimitReader(body, 64<<10)) // reading a small file to its end keeps the connection
		return err
	})
	if err != nil {
		return h, err
	}
	if err := h.UnmarshalBinary(data[:min(len(data), ltx.HeaderSize)]); err != nil {
		return h, &DamagedFile{f, fmt.Errorf("%w (%w)", ltxfile.ErrDamaged, err)}
	}
	return h, nil
}

// restorable returns, for each TXID up to limit that can be restored, the
// lowest-level file that ends there.
func restorable(files []File, limit uint64) (ends []File) {
	var reached uint64
	var lowest File
	for _, f := range files {
		if f.Max != lowest.Max {
			lowest = f
		}
		if f.Min <= reached+1 && f.Max > reached && f.Max <= limit {
			ends, reached = append(ends, lowest), f.Max
		}
	}
	return ends
}

func lastTXID(files []File) uint64 {
	if len(files) == 0 {
		return 0
	}
	return files[len(files)-1].Max
}

// Point is a position that can be restored.
type Point struct {
	Position
	Header ltx.Header
}

// Time is when Litestream captured the point, on the primary's clock.
func (p Point) Time() time.Time { return time.UnixMilli(p.Header.Timestamp).UTC() }

// Size is that of the restored database.
func (p Point) Size() int64 { return int64(p.Header.Commit) * int64(p.Header.PageSize) }

// Resolve returns the last point of e's history at or before a time, or the
// latest for the zero time. An epoch without a snapshot resolves to its parent.
func (r *Replica) Resolve(ctx context.Context, e *Epoch, at time.Time) (Point, error) {
	for limit := uint64(math.MaxUint64); e != nil; {
		p, err := r.resolveIn(ctx, e, limit, at)
		if errors.Is(err, ErrDamaged) || errors.Is(err, bucket.ErrNotFound) {
			p, err = r.resolveIn(ctx, e, limit, at) // a listing can race with compaction
		}
		if err != nil || p.TXID > 0 {
			return p, err
		}
		coversTime := !at.IsZero() && !at.Before(e.Started)
		if coversTime && e.KeyCheck != nil {
			if err := r.checkKeys(e); err != nil { // its files would count as damaged
				return Point{}, err
			}
		}
		if e.Parent == nil {
			break
		}
		limit = e.Parent.TXID
		if e, err = r.Epoch(ctx, e.Parent.Epoch); err != nil && !errors.Is(err, bucket.ErrNotFound) {
			return p, err
		}
	}
	if at.IsZero() {
		return Point{}, fmt.Errorf("%w: %s has no snapshot; check the URL, or start `holdfast sqlite replicate`", ErrEmpty, r.URL())
	}
	return Point{}, fmt.Errorf("%w: the history in %s starts after %s; choose a later time", ErrEmpty, r.URL(), at.Format(time.RFC3339))
}

// Latest is Resolve for the zero time. It saves a request, because the caller has just read the heartbeat of e.
func (r *Replica) Latest(ctx context.Context, e *Epoch, beat Heartbeat) (Point, error) {
	p, err := r.resolveAfter(ctx, e, beat, math.MaxUint64, time.Time{})
	if err == nil && p.TXID == 0 || errors.Is(err, ErrDamaged) || errors.Is(err, bucket.ErrNotFound) {
		return r.Resolve(ctx, e, time.Time{})
	}
	return p, err
}

// resolveIn returns the zero Point if the search continues in e's parent.
func (r *Replica) resolveIn(ctx context.Context, e *Epoch, limit uint64, at time.Time) (Point, error) {
	if !at.IsZero() && at.Before(e.Started) {
		return Point{}, nil
	}
	// Read before the listing, the heartbeat reveals files that vanished from its end.
	beat, err := r.Heartbeat(ctx, e)
	if err != nil && !errors.Is(err, ErrDamaged) {
		return Point{}, err
	}
	return r.resolveAfter(ctx, e, beat, limit, at)
}

func (r *Replica) resolveAfter(ctx context.Context, e *Epoch, beat Heartbeat, limit uint64, at time.Time) (Point, error) {
	files, err := r.Files(ctx, e.Number)
	if err != nil {
		return Point{}, err
	}
	files = slices.DeleteFunc(files, func(f File) bool { return f.Size < ltx.HeaderSize && !at.IsZero() })
	ends := restorable(files, limit)
	if limit == math.MaxUint64 {
		limit = max(lastTXID(files), beat.TXID)
	}
	if at.IsZero() && lastTXID(ends) < limit {
		return Point{}, fmt.Errorf("%w: epoch %d reached transaction %d, but files after %d are missing; `holdfast sqlite restore --to-time` restores what is left",
			ErrDamaged, e.Number, limit, lastTXID(ends))
	}
	n := len(ends)
	if !at.IsZero() {
		n = sort.Search(n, func(i int) bool {
			h, readErr := r.Header(ctx, ends[i])
			if errors.Is(readErr, ErrDamaged) {
				return true // an earlier point may still be whole
			}
			err = cmp.Or(err, readErr)
			return h.Timestamp > at.UnixMilli()
		})
	}
	if err != nil || n == 0 {
		return Point{}, err
	}
	point := Point{Position: Position{e.Number, ends[n-1].Max}}
	for _, f := range files { // a compacted file stands in for a damaged increment
		if f.Max == point.TXID {
			if point.Header, err = r.Header(ctx, f); !errors.Is(err, ErrDamaged) {
				break
			}
		}
	}
	return point, err
}

// End returns the last position that was uploaded to an epoch, restorable or not.
func (r *Replica) End(ctx context.Context, epoch uint64) (Position, error) {
	files, err := r.Files(ctx, epoch)
	return Position{epoch, lastTXID(files)}, err
}
