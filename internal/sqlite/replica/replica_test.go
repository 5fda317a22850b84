package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fixture opens a copy of testdata/v1, which must stay readable. Its second epoch
// began after transaction 1 of the first; transaction 2 is a late upload.
func fixture(t testing.TB) (*Replica, History) {
	dir := testenv.Memory(t)
	check(t, os.CopyFS(dir, os.DirFS("testdata/v1")))
	r := must(Open(t.Context(), bucket.Options{URL: "file://" + dir}))
	return r, must(r.History(t.Context()))
}

func TestFormatVersion1(t *testing.T) {
	ctx := t.Context()
	r, h := fixture(t)
	s := must(r.Status(ctx, false))
	if s.Epoch != 2 || !s.Restorable || s.State != Stopped || s.Lag != 0 || s.Host != "b" || s.Alarms[0].Name != alarm.SQLiteNoPrimary {
		t.Errorf("%+v", s)
	}
	// Writing what was read gives the same bytes, so no field was renamed.
	beat := must(r.Heartbeat(ctx, h.Current))
	check(t, errors.Join(writeRecord(ctx, r, "epoch", h.Current), writeRecord(ctx, r, "beat", &beat)))
	for key, original := range map[string]string{"epoch": epochKey(2), "beat": heartbeatKey(2)} {
		if got := must(r.read(ctx, key)); !slices.Equal(got, must(r.read(ctx, original))) {
			t.Errorf("%s became %s", original, got)
		}
	}
	check(t, r.Put(ctx, epochKey(3), strings.NewReader(`{"version":2,"epoch":"three"}`)))
	if _, err := r.History(ctx); !errors.Is(err, ErrFormat) {
		t.Errorf("a newer format: %v", err)
	}
}

func TestLateUploadsAreIgnored(t *testing.T) {
	ctx := t.Context()
	r, h := fixture(t)
	if end := must(r.End(ctx, 1)); end.TXID != 2 {
		t.Fatalf("the fixture ends at %+v", end)
	}
	check(t, r.deletePrefix(ctx, Dir(2)))
	if _, err := r.Resolve(ctx, h.Current, time.Time{}); !errors.Is(err, ErrDamaged) {
		t.Errorf("files that the heartbeat names are gone: %v", err)
	}
	check(t, r.Delete(ctx, heartbeatKey(2)))
	for _, at := range []time.Time{{}, h.Current.Started.Add(time.Hour)} {
		if p := must(r.Resolve(ctx, h.Current, at)); p.Position != (Position{1, 1}) {
			t.Errorf("at %s: %+v", at, p.Position)
		}
	}
}

func TestPrune(t *testing.T) {
	ctx := t.Context()
	r, h := fixture(t)
	late := h.Current.Started.AddDate(100, 0, 0)
	empty := must(r.Claim(ctx, h, "", Owner{}))
	check(t, r.Start(ctx, empty, new(must(r.End(ctx, 2)))))
	if got := must(r.Prune(ctx, empty, late)); got != nil {
		t.Errorf("an epoch without a snapshot deleted %v", got)
	}
	if got := must(r.Prune(ctx, h.Current, h.Current.Started.Add(-time.Millisecond))); got != nil {
		t.Errorf("deleted %v within the retention", got)
	}
	if got := must(r.Prune(ctx, h.Current, late)); !slices.Equal(got, []uint64{1}) || must(r.Files(ctx, 1)) != nil {
		t.Errorf("deleted %v", got)
	}
	if p := must(r.Resolve(ctx, empty, time.Time{})); p.Epoch != 2 {
		t.Errorf("resolved to %+v", p.Position)
	}
}

// slowBucket delays each request at random.
type slowBucket struct {
	bucket.Bucket
	random *rand.Rand
	most   time.Duration

	mu sync.Mutex // a bidder sends several requests at once
}

func (b *slowBucket) pause() {
	b.mu.Lock()
	delay := time.Duration(b.random.Int64N(int64(b.most)))
	b.mu.Unlock()
	time.Sleep(delay)
}

func (b *slowBucket) Put(ctx context.Context, key string, body io.Reader) error {
	b.pause()
	return b.Bucket.Put(ctx, key, body)
}

func (b *slowBucket) List(ctx context.Context, prefix, after string) ([]bucket.Object, error) {
	b.pause()
	return b.Bucket.List(ctx, prefix, after)
}

// No epoch has two owners. Only a bidder that stalls past the election timeout is overtaken by a higher epoch.
func TestRacingClaims(t *testing.T) {
	for seed := range uint64(60) {
		r := must(Open(t.Context(), bucket.Options{URL: "file://" + testenv.Memory(t)}))
		most := []time.Duration{time.Millisecond, 200 * time.Millisecond, electionTimeout}[seed%3]
		if seed%10 == 0 {
			check(t, r.Put(t.Context(), bidsDir(1)+"DEAD", strings.NewReader("")))
		}
		synctest.Test(t, func(t *testing.T) {
			var all sync.WaitGroup
			claims := make([]*Epoch, 4)
			for i := range claims {
				all.Go(func() {
					bidder := New(r.Bucket)
					bidder.Bucket, bidder.directory = &slowBucket{Bucket: r.Bucket, random: rand.New(rand.NewPCG(seed, uint64(i))), most: most}, true
					var err error
					if claims[i], err = bidder.Claim(t.Context(), History{}, "", Owner{Instance: fmt.Sprint(i)}); err != nil && !errors.Is(err, ErrClaimLost) {
						t.Error(err)
					}
				})
			}
			all.Wait()
			claims = slices.DeleteFunc(claims, func(e *Epoch) bool { return e == nil })
			if n := len(claims); n == 0 || n != len(must(r.Numbers(t.Context()))) || n > 1 && most < electionTimeout {
				t.Errorf("seed %d: %d winners", seed, n)
			}
		})
	}
}

func FuzzEpochRecord(f *testing.F) {
	r, _ := fixture(f)
	f.Add(string(must(r.read(f.Context(), epochKey(2)))))
	f.Add(`{"version":1,"database":"d","epoch":2,"started_at":"2030-01-01T00:00:00Z","parent":{"epoch":2}}`)
	f.Fuzz(func(t *testing.T, record string) {
		check(t, r.Put(t.Context(), epochKey(2), strings.NewReader(record)))
		h, err := r.History(t.Context())
		if err == nil {
			_, err = r.Resolve(t.Context(), h.Current, time.Unix(1, 0))
		}
		if !errors.Is(err, ErrEmpty) && !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrFormat) {
			t.Errorf("unexpected result: %v", err)
		}
	})
}
