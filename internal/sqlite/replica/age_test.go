package replica

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// agedBucket takes cost for a listing that passes the key old, and base for any other.
type agedBucket struct {
	bucket.Bucket
	old        string
	base, cost time.Duration
	passes     *atomic.Int64
}

func newAged(t *testing.T, old string, base, cost time.Duration) agedBucket {
	b, err := bucket.Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	return agedBucket{b, old, base, cost, new(atomic.Int64)}
}

func (b agedBucket) List(ctx context.Context, prefix, after string) ([]bucket.Object, error) {
	return b.ListFirst(ctx, prefix, after, 1000)
}

func (b agedBucket) ListFirst(ctx context.Context, prefix, after string, n int) ([]bucket.Object, error) {
	takes := b.base
	if strings.HasPrefix(b.old, prefix) && b.old >= after {
		b.passes.Add(1)
		takes += b.cost
	}
	wait.Sleep(ctx, takes)
	return b.Bucket.ListFirst(ctx, prefix, after, n)
}

func TestListingsSkipDeletedIncrements(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newAged(t, "epoch-0000000001/0000/0000000000000001-0000000000000001.ltx", 0, 20*time.Second)
		writer, epoch := New(b), &Epoch{Number: 1}
		list := func(r *Replica, want int) {
			t.Helper()
			if files, err := r.Files(t.Context(), 1); err != nil || len(files) != want {
				t.Fatalf("%d files, want %d: %v", len(files), want, err)
			}
		}
		buckettest.Put(t, b, writer.fileKey(1, 0, 9, 9), nil)
		list(writer, 1)
		if n := b.passes.Swap(0); n > 4 {
			t.Errorf("a listing of 20 s was sent %d times", n)
		}
		buckettest.Put(t, b, writer.fileKey(1, SnapshotLevel, 1, 8), nil)
		list(writer, 2)
		if n := b.passes.Swap(0); n != 1 {
			t.Errorf("after a listing that could not be restored, the next one passed the deleted keys %d times", n)
		}

		if err := writer.WriteHeartbeat(t.Context(), 1, Heartbeat{State: Running}, time.Second); err != nil {
			t.Fatal(err)
		}
		reader := New(b)
		if _, err := reader.Heartbeat(t.Context(), epoch); err != nil {
			t.Fatal(err)
		}
		list(writer, 2)
		list(reader, 2)
		if n := b.passes.Load(); n > 0 {
			t.Errorf("%d listings passed the deleted keys", n)
		}

		// The bucket is set back to an earlier copy.
		if err := b.Delete(t.Context(), writer.fileKey(1, 0, 9, 9)); err != nil {
			t.Fatal(err)
		}
		buckettest.Put(t, b, writer.fileKey(1, 0, 8, 8), nil)
		list(reader, 2)
	})
}

func TestOnlyOldVersionsMakeAnEpochAged(t *testing.T) {
	for _, c := range []struct {
		base, cost time.Duration
		want       bool
	}{{30 * time.Millisecond, 2 * time.Second, false}, {30 * time.Millisecond, 5 * time.Second, true}, {3 * time.Second, 0, false}, {time.Hour, 0, false}} {
		synctest.Test(t, func(t *testing.T) {
			b := newAged(t, "epoch-0000000001/0000/0000000000000001-0000000000000001.ltx", c.base, c.cost)
			if got := New(b).IsAged(t.Context(), Position{1, 9}); got != c.want {
				t.Errorf("%+v: %t", c, got)
			}
		})
	}
}

func TestIndexKeepsTheHostsOfEarlierReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newAged(t, hostKey("released"), 0, 3*time.Second)
		buckettest.Put(t, b, hostKey("released"), []byte("{}"))
		r := New(b)
		r.IndexIfAged(t.Context())
		if err := New(b).WriteReport(t.Context(), Report{Node: "later"}); err != nil {
			t.Fatal(err)
		}
		b.passes.Store(0)
		if nodes, err := r.Nodes(t.Context()); err != nil || !slices.Equal(nodes, []string{"later", "released"}) || b.passes.Load() > 0 {
			t.Errorf("%q, %v after %d slow listings", nodes, err, b.passes.Load())
		}
	})
}
