package replica

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// Layout says what a replica holds.
type Layout int

// The layouts. In a Directory, an epoch's own Litestream replica is that of the catalog.
const (
	AnyLayout Layout = iota
	SingleFile
	Directory
)

// ErrDirectory means that a single file was expected.
var ErrDirectory = errors.New("holds a directory of databases")

// checkLayout fails if e is not what the caller has on its disk.
func (r *Replica) checkLayout(e *Epoch) error {
	switch {
	case e == nil:
	case r.Layout == SingleFile && e.Directory:
		return fmt.Errorf("%s %w, so it is %w for one file: name a directory", r.URL(), ErrDirectory, ErrFormat)
	case r.Layout == Directory && !e.Directory:
		return fmt.Errorf("%s holds a single database, so it is %w for a directory: name the file, or give the directory a new URL", r.URL(), ErrFormat)
	}
	return nil
}

// StreamsDir holds the replicas of a directory's databases. Each is named as an epoch is, by its stream number.
func StreamsDir(epoch uint64) string { return Dir(epoch) + "files/" }

// Streams returns the part of the bucket under StreamsDir.
func (r *Replica) Streams(epoch uint64) *Replica {
	sub := func(b bucket.Bucket) bucket.Bucket { return bucket.Sub(b, StreamsDir(epoch)) }
	return &Replica{
		Bucket: sub(r.Bucket), once: sub(r.once), plain: sub(r.plain), directory: r.directory, written: map[string]time.Time{},
		root: r, epoch: epoch, prefix: StreamsDir(epoch),
	}
}

// DeleteStream deletes a stream that no catalog within the retention names.
func (r *Replica) DeleteStream(ctx context.Context, epoch, stream uint64) error {
	return r.deletePrefix(ctx, StreamsDir(epoch)+Dir(stream))
}

// Near returns the point p of a stream. If compaction has merged that away, it returns
// the last point at or before a time, or else the first one after p.
func (r *Replica) Near(ctx context.Context, p Position, at time.Time) (Point, error) {
	stream := &Epoch{Number: p.Epoch}
	for try := 0; ; try++ { // a listing can race with compaction
		files, err := r.Files(ctx, p.Epoch)
		if err != nil {
			return Point{}, err
		}
		ends := restorable(files, math.MaxUint64)
		i := slices.IndexFunc(ends, func(f File) bool { return f.Max >= p.TXID })
		var point Point
		if !at.IsZero() && (i < 0 || ends[i].Max != p.TXID) {
			point, err = r.resolveIn(ctx, stream, math.MaxUint64, at)
		}
		switch {
		case err == nil && i < 0 && (point.TXID == 0 || point.TXID == lastTXID(ends)):
			err = fmt.Errorf("%w: %s/%s reached transaction %d, but files after %d are missing; `holdfast sqlite restore --to-time` restores what is left",
				ErrDamaged, r.URL(), Dir(p.Epoch), p.TXID, lastTXID(ends))
		case err == nil && point.TXID == 0:
			point, err = r.resolveIn(ctx, stream, ends[i].Max, time.Time{})
		}
		if try > 0 || !errors.Is(err, ErrDamaged) && !errors.Is(err, bucket.ErrNotFound) {
			return point, err
		}
	}
}

// Stream is a heartbeat's account of one database of a directory.
type Stream struct {
	Name     string     `json:"name"`
	Epoch    uint64     `json:"epoch"`
	Number   uint64     `json:"stream"`
	TXID     uint64     `json:"txid"`
	Verified []Verified `json:"verified,omitempty"`

	FirstTXID uint64 `json:"first_txid,omitempty"` // as in Heartbeat
}

// FileStatus describes one database of a directory.
type FileStatus struct {
	Name       string `json:"name"`
	TXID       uint64 `json:"txid"`
	ReplicaURL string `json:"replica_url"` // for `litestream restore`
}

// auditStreams audits every database that the heartbeat names, and adds them to s.
func (r *Replica) auditStreams(ctx context.Context, beat Heartbeat, depth Depth, limit int64, s *Status) (unread int64, err error) {
	audits := make([]Audit, len(beat.Streams))
	var all errgroup.Group
	all.SetLimit(4)
	for i, f := range beat.Streams {
		streams := r.Streams(f.Epoch)
		s.Files = append(s.Files, FileStatus{f.Name, f.TXID, streams.URL() + "/" + strings.TrimSuffix(Dir(f.Number), "/")})
		all.Go(func() (err error) {
			if audits[i], err = streams.Auditor(f.Number, f.Verified).Audit(ctx, f.TXID, depth, limit/int64(len(audits))); err != nil {
				return fmt.Errorf("%s: %w", f.Name, err)
			}
			return nil
		})
	}
	err = all.Wait()
	for _, a := range audits {
		unread += a.Unread
	}
	return unread, err
}

// Patient returns the bucket for large objects, whose requests are not sent again while they run.
func (r *Replica) Patient() bucket.Bucket { return r.plain }

// CoarseStep is the longest time between two states that compaction leaves.
const CoarseStep = 5 * time.Minute

// UnprotectedFiles are those of a directory that a failover would lack, or have in an earlier state.
type UnprotectedFiles struct {
	Late     int      `json:"on_their_way"`
	Names    []string `json:"names,omitempty"`    // the first of those
	Restless []string `json:"restless,omitempty"` // the first that do not hold still long enough to be copied
	Lacking  []string `json:"lacking,omitempty"`  // the first that only a former primary has
}

// NewUnprotectedFiles keeps as many names as a heartbeat has room for.
func NewUnprotectedFiles(late, restless, lacking []string) UnprotectedFiles {
	const most = 5
	return UnprotectedFiles{len(late), late[:min(len(late), most)], restless[:min(len(restless), most)], lacking[:min(len(lacking), most)]}
}
