package archive

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// memoryBucket counts requests as S3 would bill them. Besides its objects it lists any number of
// segments on timeline 1, which take no memory.
type memoryBucket struct {
	mu      sync.Mutex
	objects map[string]memoryObject
	sorted  []string // nil after a change

	oldest, end int             // of the generated segments
	deleted     map[string]bool // of their keys, if not nil
	deletions   int
	cost
	onList func()
}

type memoryObject struct {
	data     []byte
	modified time.Time
}

type cost struct{ requests, keys int }

func newMemoryArchive(page int) (*Archive, *memoryBucket) {
	b := &memoryBucket{objects: map[string]memoryObject{}}
	return &Archive{Cluster: "shop", Bucket: b, page: page}, b
}

func nthSegment(t xlog.Timeline, n int) xlog.Segment {
	return wal.NthSegment(t, uint64(n), testSegment)
}

func segmentKey(dir string, s xlog.Segment) string {
	if dir == walDir {
		return dir + segmentPath(s) + gzipSuffix
	}
	return dir + segmentPath(s) + fmt.Sprintf("-%d-%064d", s.Start/testSegment*1e6, s.Start)
}

func (b *memoryBucket) URL() string { return "memory" }

func (b *memoryBucket) Put(_ context.Context, key string, body io.Reader) error {
	data, err := io.ReadAll(body)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests++
	if err == nil {
		b.objects[key], b.sorted = memoryObject{data, time.Now()}, nil
	}
	return err
}

func (b *memoryBucket) Get(_ context.Context, key string) (io.ReadCloser, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests++
	o, ok := b.objects[key]
	if !ok {
		if generated := b.generated(key, "", 1); len(generated) == 0 {
			return nil, bucket.ErrNotFound
		}
		o.data = []byte("2\n")
	}
	return io.NopCloser(bytes.NewReader(o.data)), nil
}

func (b *memoryBucket) List(ctx context.Context, prefix, after string) ([]bucket.Object, error) {
	return b.ListFirst(ctx, prefix, after, math.MaxInt)
}

func (b *memoryBucket) ListFirst(_ context.Context, prefix, after string, n int) ([]bucket.Object, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.onList != nil {
		b.onList()
	}
	if b.sorted == nil {
		b.sorted = slices.Sorted(maps.Keys(b.objects))
	}
	objects := b.generated(prefix, after, n)
	for i, key := range b.sorted[sort.SearchStrings(b.sorted, max(prefix, after+"\x00")):] {
		if i == n || !strings.HasPrefix(key, prefix) {
			break
		}
		objects = append(objects, bucket.Object{Key: key, Size: int64(len(b.objects[key].data)), Modified: b.objects[key].modified})
	}
	slices.SortFunc(objects, func(a, b bucket.Object) int { return strings.Compare(a.Key, b.Key) })
	objects = slices.CompactFunc(objects, func(a, b bucket.Object) bool { return a.Key == b.Key })
	objects = objects[:min(n, len(objects))]
	b.requests, b.keys = b.requests+max(1, (len(objects)+999)/1000), b.keys+len(objects)
	return objects, nil
}

func (b *memoryBucket) generated(prefix, after string, limit int) (objects []bucket.Object) {
	for _, dir := range []string{checksumDir, walDir} {
		key := func(i int) string { return segmentKey(dir, nthSegment(1, b.oldest+i)) }
		i := sort.Search(b.end-b.oldest, func(i int) bool { return key(i) > after && key(i) >= prefix })
		for ; i < b.end-b.oldest && len(objects) < limit; i++ {
			if k := key(i); !strings.HasPrefix(k, prefix) {
				break
			} else if !b.deleted[k] {
				objects = append(objects, bucket.Object{Key: k, Size: 2})
			}
		}
	}
	return objects
}

func (b *memoryBucket) Delete(_ context.Context, keys ...string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, key := range keys {
		delete(b.objects, key)
		b.deletions++
		if b.deleted != nil {
			b.deleted[key] = true
		}
	}
	b.requests, b.sorted = b.requests+len(keys), nil
	return nil
}

// measure returns the cost of f.
func (b *memoryBucket) measure(f func()) cost {
	b.cost = cost{}
	f()
	return b.cost
}
