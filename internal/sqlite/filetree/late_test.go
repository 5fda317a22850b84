package filetree

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
)

func TestOpenFileIsNamedOnceItsCopyIsOld(t *testing.T) {
	s := newSite(t)
	st, manifest := s.stream(), s.beginFile("MANIFEST", "first")
	defer manifest.Close()
	s.until("the standby has the open file", func() (has bool) {
		s.tracker.update(func() { has = st.feed.counted("MANIFEST").exists() })
		return has
	})
	unblock := make(chan struct{})
	defer close(unblock)
	st.before.Store(new(func(r *commitlog.Record) {
		if strings.HasPrefix(r.File, "MANIFEST") && !r.Describes {
			<-unblock
		}
	}))
	written := time.Now()
	_, err := manifest.WriteAt([]byte(randomText(smallFile/2)), 0)
	s.check(err)
	s.until("status names the file", func() bool {
		late, _, _ := s.tracker.Unprotected()
		return slices.Equal(late, []string{"MANIFEST"})
	})
	if age := time.Since(written); age < 2*time.Second {
		t.Errorf("it is named after %s, while it may still catch up", age)
	}
}

// blockedGets has each download wait until release is closed.
type blockedGets struct {
	bucket.Bucket
	release <-chan struct{}
}

func (b blockedGets) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	select {
	case <-b.release:
	case <-ctx.Done():
	}
	return b.Bucket.Get(ctx, key)
}

func TestRowsWaitOnceForTheirDownloads(t *testing.T) {
	s := newSite(t)
	standby, names, release := s.mirror(t.TempDir()), []string{"a", "b", "c"}, make(chan struct{})
	defer standby.Close()
	for _, name := range names {
		s.write(s.Root, name, randomText(2*smallFile))
	}
	standby.Journal, standby.Objects.Small = s.save(), blockedGets{s.Objects.Small, release}
	prefetch := func() (slow []string, took time.Duration) {
		began := time.Now()
		slow = standby.Prefetch(nil, names)
		return slices.Sorted(slices.Values(slow)), time.Since(began)
	}
	if slow, took := prefetch(); !slices.Equal(slow, names) || took < time.Second || took >= 3*time.Second {
		t.Errorf("the first rows wait for %s, and go on without %q", took, slow)
	}
	if slow, took := prefetch(); !slices.Equal(slow, names) || took >= time.Second {
		t.Errorf("the next rows wait for %s, and go on without %q", took, slow)
	}
	close(release)
	s.until("the files have arrived", func() bool { return len(standby.Prefetch(nil, names)) == 0 })
}
