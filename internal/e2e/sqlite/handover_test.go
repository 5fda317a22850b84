package sqlite

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// ballast adds megabytes that do not compress.
func (h *host) ballast(megabytes int) *host {
	h.Helper()
	return h.exec(fmt.Sprintf("CREATE TABLE ballast AS WITH n(i) AS (VALUES (1) UNION ALL SELECT i+1 FROM n WHERE i < %d) SELECT randomblob(100000) FROM n", 10*megabytes))
}

// startLarge is start with ballast in the first database.
func (f *fleet) startLarge(size, megabytes int) []*host {
	f.Helper()
	f.launch(f.add().ballast(megabytes)).healthy()
	for range size - 1 {
		f.launch(f.add())
	}
	f.settle()
	return f.hosts
}

// uploads counts the bytes that a host uploads. While paused is set, it drops copies inside the bucket,
// and Litestream's own snapshots, which would make those copies needless.
type uploads struct {
	bytes  atomic.Int64
	paused atomic.Bool
}

func (h *host) uploads() *uploads {
	m := new(uploads)
	h.filter(func(r *http.Request) bool {
		m.bytes.Add(max(r.ContentLength, 0))
		isCopy := r.Header.Get("X-Amz-Copy-Source") != ""
		isSnapshot := r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/0009/0000000000000001-")
		return !m.paused.Load() || !isCopy && !isSnapshot
	})
	return m
}

const copied = "copied the earlier epoch's files"

// restoredByLitestream needs no more than the URL that status prints.
func (f *fleet) restoredByLitestream() *host {
	f.Helper()
	h, s := f.host(), f.host().status()
	url := s.ReplicaURL
	if len(s.Files) > 0 {
		url = s.Files[0].ReplicaURL
	}
	if f.s3 != nil {
		url += "?forcePathStyle=true&region=us-east-1&endpoint=" + f.s3.Endpoint
	}
	h.db = filepath.Join(f.TempDir(), "app.db")
	cmd := exec.CommandContext(f.Context(), f.litestream, "restore", "-integrity-check", "full", "-o", h.db, url)
	cmd.Env = h.env
	if out, err := cmd.CombinedOutput(); err != nil {
		f.Fatalf("litestream restore: %v: %s", err, out)
	}
	return h
}

// ballastMB is the size of the database in a measurement. HOLDFAST_SQLITE_MB=1000 makes it large.
func ballastMB() int {
	megabytes, err := strconv.Atoi(os.Getenv("HOLDFAST_SQLITE_MB"))
	if err != nil {
		return 8
	}
	return megabytes
}

func TestDeployUploadsLittle(t *testing.T) {
	testenv.SkipUnlessLong(t)
	megabytes := ballastMB()
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...)
			hosts := f.startLarge(2, megabytes)
			a, b := hosts[0], hosts[1]
			uploaded := b.uploads()
			a.stop()
			first := f.commit()
			f.await("the upload of the first commit", func() bool {
				var h struct {
					Lag  float64 `json:"lag_seconds"`
					TXID int
				}
				asked := time.Now().Add(-100 * time.Millisecond).UnixNano() // the lag knows of a commit only after a sample
				_, body := b.get("/health")
				return json.Unmarshal([]byte(body), &h) == nil && h.TXID > 0 && asked-int64(h.Lag*1e9) > first.at
			})
			took := time.Since(time.Unix(0, first.at))
			b.healthy().logged(copied)
			t.Logf("the first commit was read back after %s, the copy ended after %s, and %d kB were uploaded", took, time.Since(time.Unix(0, first.at)), uploaded.bytes.Load()>>10)
			if got := uploaded.bytes.Load(); got > int64(megabytes)<<20/20 {
				t.Errorf("the new primary uploaded %d bytes", got)
			}
			if strings.Contains(b.output(), "litestream.sock") {
				t.Error("the new primary blames Litestream's socket")
			}
			b.stop()
			f.restoredByLitestream().has(b.rows())
		})
	}
}

// With this retention, Litestream takes its daily snapshot every minute, and deletes the one before a minute later.
func TestSnapshotReplacesTheCopiedBase(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	f.flags = []string{"--retention", "1s"}
	hosts := f.startLarge(2, 2)
	a, b := hosts[0], hosts[1]
	a.stop()
	b.logged(copied)
	snapshots := filepath.Join(f.dir, replica.Dir(2), "ltx", "9", "*.ltx")
	base, _ := filepath.Glob(snapshots)
	if len(base) != 1 {
		t.Fatalf("snapshots after the copy: %q", base)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	f.check(wait.Until(ctx, time.Second, func() bool {
		all, _ := filepath.Glob(snapshots)
		return !slices.Contains(all, base[0])
	}))
	b.healthy().stop()
	if b.status().Epoch != 2 || strings.Contains(b.output(), "not_restorable") {
		t.Error("the epoch was damaged")
	}
	f.restoredByLitestream().has(b.rows())
}

// No copy succeeds for a while, so each epoch rests on the one before.
func TestEpochsThatRestOnEarlierOnes(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...)
			f.flags = []string{"--retention", "1s"}
			hosts := f.startLarge(2, 8)
			a, b := hosts[0], hosts[1]
			first, second := a.uploads(), b.uploads()
			first.paused.Store(true)
			second.paused.Store(true)
			a.stop()
			f.launch(a)
			f.ready()

			f.replicated()
			b.kill()
			f.holds(f.primary(b), f.commits())
			f.launch(b)
			f.ready()
			safe := f.replicated()
			a.run(0, "Healthy", "status", f.url, "--verify")
			a.logged("cannot copy")
			if a.status().Epochs != 3 {
				t.Fatal("a needed epoch was deleted")
			}

			b.stop()
			a.stop()
			a.run(3, "`litestream restore` fails", "status", f.url)
			first.paused.Store(false)
			f.launch(a).logged(copied) // a restart continues the copy
			a.stop()
			if !strings.Contains(a.output(), "deleted expired") { // that run may have come to it
				f.launch(a).logged("deleted expired")
				a.stop()
			}
			if s := a.status(); s.Epochs != 1 {
				t.Errorf("%d epochs are left", s.Epochs)
			}
			f.restoredByLitestream().has(a.rows())
			f.holds(a, []commit{safe})
		})
	}
}

// The old primary is cut off, keeps committing, and uploads that to its own epoch afterwards.
func TestLateUploadsStayOutOfTheBase(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	a := s.host().wired().ballast(2).insert("a").replicate().healthy()
	b := s.host().follow().healthy()
	copies := b.uploads()
	copies.paused.Store(true)
	a.disconnect()
	a.insert("lost")
	b.run(4, "does not reach the bucket", "promote", b.db, "--allow-data-loss")
	a.wire.cut()
	b.promoteWithLoss(b.db)
	var late atomic.Int64
	a.filter(func(r *http.Request) bool {
		if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/0000/") {
			late.Add(1)
		}
		return !strings.Contains(r.URL.Path+r.URL.RawQuery, "holdfast/epochs") && !strings.Contains(r.URL.RawQuery, "epochs")
	})
	s.await("a late upload", func() bool { return late.Load() > 0 })
	b.insert("b").healthy()
	s.await("the new commit alone", func() bool { return s.restored().rows() == "a b " })
	copies.paused.Store(false)
	b.logged(copied)
	s.restored().has("a b ")
}

// The new epoch is then compacted as any other.
func TestStoreThatRefusesCopies(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	hosts := f.startLarge(2, 2)
	a, b := hosts[0], hosts[1]
	var compacted atomic.Bool
	b.filter(func(r *http.Request) bool {
		if r.Header.Get("X-Amz-Copy-Source") != "" {
			r.Header.Set("X-Amz-Copy-Source", "/missing/object")
		}
		if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/0001/") {
			compacted.Store(true)
		}
		return true
	})
	a.stop()
	b.logged(copied)
	f.await("a compaction", compacted.Load)
	b.healthy().stop()
	if strings.Contains(b.output(), "compaction failed") {
		t.Error("Litestream cannot compact the epoch")
	}
	f.restoredByLitestream().has(b.rows())
}

func TestDamagedBaseIsReplacedByASnapshot(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().ballast(2).insert("a").replicate().healthy()
	b := s.host().follow().healthy()
	a.stop()
	s.check(exec.CommandContext(t.Context(), "find", s.dir, "-name", "*.ltx", "-size", "+1M", "-delete").Run())
	b.promote()
	b.insert("b").healthy().stop()
	s.restored().has("a b ")
}
