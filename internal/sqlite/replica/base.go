package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/superfly/ltx"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// An epoch or a stream can begin with the files of an earlier one, its base, in place of a snapshot. It then
// continues the base's TXIDs. A pointer stands for those files until the store has copied them. See DESIGN.md.

const (
	// copyLevel takes the copies of increments, because Litestream compacts nothing out of it.
	copyLevel = 3

	maxPointers  = 8   // in a row
	minScattered = 200 // files; a busy epoch needs nearly that many by itself
	maxBaseFiles = 4000
)

// ErrTooScattered means that a base would make restores slow.
var ErrTooScattered = errors.New("the earlier epochs have too many files")

// Base is the content of a pointer, and of the record that outlasts it.
type Base struct {
	Version int `json:"version"`
	Position
	Stream uint64 `json:"stream,omitempty"` // in a directory
}

// isPointer reports whether f is a pointer. It has the name of a snapshot from transaction 0, which keeps Litestream from uploading one.
func (f File) isPointer() bool { return f.Min == 0 && f.Level == SnapshotLevel }

func (r *Replica) fileKey(epoch uint64, level int, first, last uint64) string {
	return fmt.Sprintf("%s%d/%s", r.levels(epoch), level, ltx.FormatFilename(ltx.TXID(first), ltx.TXID(last)))
}

// absolute returns a key that starts with a slash, and so means the same in a stream and outside it.
func absolute(prefix, key string) string {
	if strings.HasPrefix(key, "/") {
		return key
	}
	return "/" + prefix + key
}

// Get also opens the files of a base.
func (r *Replica) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if key, ok := strings.CutPrefix(key, "/"); ok {
		return r.root.Bucket.Get(ctx, key)
	}
	return r.Bucket.Get(ctx, key)
}

// Trusted returns the base's files that the heartbeat of its epoch has verified, for the auditor of a replica that points to it.
func (b Base) Trusted(beat Heartbeat) (files []Verified) {
	prefix, verified := "", beat.Verified
	if b.Stream > 0 {
		prefix, verified = StreamsDir(b.Epoch), nil
	}
	for _, s := range beat.Streams {
		if s.Epoch == b.Epoch && s.Number == b.Stream {
			verified = s.Verified
		}
	}
	for _, v := range verified {
		v.Key = absolute(prefix, v.Key)
		files = append(files, v)
	}
	return files
}

// locate returns the replica that holds b, and b's epoch or stream there.
func (r *Replica) locate(b Base) (*Replica, uint64) {
	if b.Stream > 0 {
		return r.root.Streams(b.Epoch), b.Stream
	}
	return r.root, b.Epoch
}

// baseFiles leaves out what a former primary has uploaded after the base's last transaction.
func (r *Replica) baseFiles(ctx context.Context, b Base) ([]File, error) {
	source, number := r.locate(b)
	files, err := source.Files(ctx, number)
	files = slices.DeleteFunc(files, func(f File) bool { return f.Max > b.TXID })
	for i := range files {
		files[i].Key = absolute(source.prefix, files[i].Key)
	}
	return files, err
}

// basePlan returns the files that a restore of the base needs. The first one holds the whole database.
func (r *Replica) basePlan(ctx context.Context, b Base) ([]File, error) {
	for range 3 { // a listing can race with compaction
		files, err := r.baseFiles(ctx, b)
		if plan := cheapestPlan(files, b.TXID, downloadCost); err != nil || plan != nil {
			return plan, err
		}
	}
	return nil, fmt.Errorf("%w: files up to transaction %d of epoch %d are missing", ErrDamaged, b.TXID, b.Epoch)
}

// CheckBase returns ErrTooScattered or ErrDamaged if a snapshot of size bytes is the better start.
func (r *Replica) CheckBase(ctx context.Context, b Base, size int64) error {
	plan, err := r.basePlan(ctx, b)
	if err == nil && scattered(plan, size) {
		return ErrTooScattered
	}
	return err
}

// scattered bounds what one handover after another can pile up, because only a snapshot merges a base's files.
func scattered(plan []File, size int64) bool {
	replicas := map[string]bool{}
	for _, f := range plan {
		replicas[path.Dir(path.Dir(f.Key))] = true
	}
	return len(replicas) > maxPointers || int64(len(plan)) > min(max(size/requestCost, minScattered), maxBaseFiles)
}

// readPointer reads a pointer of an epoch or a stream.
func (r *Replica) readPointer(ctx context.Context, epoch uint64, pointer File) (Base, error) {
	b, err := readRecord[Base](ctx, r, pointer.Key)
	if r != r.root {
		epoch = r.epoch
	}
	if err == nil && b.Epoch >= epoch {
		err = &DamagedFile{pointer, errors.New("not a pointer to an earlier epoch")}
	}
	return b, err
}

// Files lists an epoch's files by last TXID, then by level. They include those of its base.
func (r *Replica) Files(ctx context.Context, epoch uint64) ([]File, error) {
	for try := 0; ; try++ {
		own, pointers, err := r.ownFiles(ctx, epoch)
		if err != nil || len(pointers) == 0 || len(own) == 0 { // a pointer counts only with the increment that follows it
			r.learnFirstIncrement(epoch, own)
			return own, err
		}
		b, err := r.readPointer(ctx, epoch, pointers[0])
		if errors.Is(err, bucket.ErrNotFound) && try == 0 { // the copy has just ended
			continue
		} else if err != nil {
			return nil, err
		}
		inherited, err := r.baseFiles(ctx, b)
		return sortFiles(append(inherited, own...)), err
	}
}

func (r *Replica) ownFiles(ctx context.Context, epoch uint64) (own, pointers []File, err error) {
	files, err := r.listLevels(ctx, epoch)
	for _, f := range files {
		if f.isPointer() {
			pointers = append(pointers, f)
		} else {
			own = append(own, f)
		}
	}
	return own, pointers, err
}

// PointTo begins an empty epoch with a base and the increment that follows it. It may be repeated.
// The pointer may arrive even after an error, so the epoch must never get other contents.
func (r *Replica) PointTo(ctx context.Context, epoch uint64, b Base, increment []byte) error {
	plan, err := r.basePlan(ctx, b)
	if err != nil {
		return err
	}
	b.Version = formatVersion
	var records errgroup.Group
	for _, key := range []string{r.fileKey(epoch, SnapshotLevel, 0, plan[0].Max), baseKey(epoch)} {
		records.Go(func() error { return writeRecord(ctx, r, key, &b) })
	}
	if err := records.Wait(); err != nil {
		return err
	}
	return r.Put(ctx, r.Increment(Position{epoch, b.TXID + 1}).Key, bytes.NewReader(increment))
}

// CopyBase makes an epoch a plain Litestream replica, if it has a pointer. It continues an interrupted call.
func (r *Replica) CopyBase(ctx context.Context, epoch uint64) error {
	own, pointers, err := r.ownFiles(ctx, epoch)
	if err != nil || len(pointers) == 0 {
		return err
	}
	b, err := r.readPointer(ctx, epoch, pointers[0])
	if err != nil {
		return err
	}
	plan, err := r.basePlan(ctx, b)
	if err != nil {
		return err
	}
	copies, request := errgroup.WithContext(ctx)
	copies.SetLimit(parallelism / 2)
	for _, f := range plan {
		key := r.fileKey(epoch, copyLevel, f.Min, f.Max)
		if f.Min == 1 {
			key = r.fileKey(epoch, SnapshotLevel, f.Min, f.Max)
		}
		if !slices.ContainsFunc(own, func(copied File) bool { return copied.Key == key }) {
			copies.Go(func() error { return bucket.Copy(request, r.root.plain, f.Key[1:], r.prefix+key) })
		}
	}
	if err := copies.Wait(); err != nil {
		return err
	}
	for _, pointer := range pointers {
		if err := r.Delete(ctx, pointer.Key); err != nil {
			return err
		}
	}
	return nil
}
