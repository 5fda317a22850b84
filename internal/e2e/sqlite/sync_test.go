package sqlite

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// postSync is safe for concurrent use.
func (h *host) postSync(query, token string) (code int, body string) {
	req, _ := http.NewRequestWithContext(h.Context(), http.MethodPost, "http://"+h.address+"/sync"+query, nil)
	req.Header.Set("Authorization", "Bearer "+token)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer func() { _ = resp.Body.Close() }()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

func (h *host) syncAnswers(query, token string, code int, text string) {
	h.Helper()
	if got, body := h.postSync(query, token); got != code || !strings.Contains(body, text) {
		h.Fatalf("POST /sync%s: %d %s, want %d and %q", query, got, body, code, text)
	}
}

// With this interval, only a sync uploads anything.
func TestSync(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	a, tokenFile := s.host().insert("a"), s.host().db
	s.check(os.WriteFile(tokenFile, []byte("secret"), 0o600))
	a.run(4, "no `holdfast sqlite` process", "sync", a.db)
	a.replicate("--interval", "1h", "--token-file", tokenFile).healthy()
	a.syncAnswers("", "wrong", http.StatusUnauthorized, "token")
	a.syncAnswers("?timeout=soon", "secret", http.StatusBadRequest, "such as 5s")
	a.insert("b").run(0, "Every earlier commit is safe", "sync", a.db)
	s.restored().has("a b ")

	var uploads atomic.Int64
	a.filter(func(r *http.Request) bool {
		if isUpload(r, "0") {
			uploads.Add(1)
		}
		return true
	})
	a.insert("c")
	var callers sync.WaitGroup
	for range 30 {
		callers.Go(func() {
			if code, body := a.postSync("", "secret"); code != http.StatusOK {
				t.Error(code, body)
			}
		})
	}
	callers.Wait()
	if n := uploads.Load(); n > 2 { // Litestream's checkpoint is a commit too
		t.Errorf("30 callers caused %d uploads", n)
	}

	a.disconnect()
	a.insert("d").syncAnswers("?timeout=300ms", "secret", http.StatusServiceUnavailable, "not confirmed")
	a.run(2, "not confirmed", "sync", a.db, "--timeout", "300ms")
	a.kill()
	s.restored().has("a b c ")
	b := s.host().follow().healthy()
	b.run(4, "not the primary", "sync", b.db)
	b.syncAnswers("", "", http.StatusConflict, "not the primary")
}

// The old primary has no lease and does not find the claim by itself, but its uploads still succeed.
func TestSyncOfAReplacedPrimary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	a := s.host().wired().insert("a").replicate().healthy()
	b := s.host().follow()
	b.receives("a")
	a.wire.cut()
	var lists atomic.Bool
	a.filter(func(r *http.Request) bool {
		isControl := strings.Contains(r.URL.Path, "/holdfast/") || strings.Contains(r.URL.RawQuery, "holdfast")
		return !isControl || lists.Load() && r.Method == http.MethodGet && !strings.HasSuffix(r.URL.Path, "latest")
	})
	epoch := b.promoteWithLoss(b.db).Epoch
	a.insert("lost").syncAnswers("?timeout=2s", "", http.StatusServiceUnavailable, "not confirmed")
	lists.Store(true)
	a.syncAnswers("", "", http.StatusConflict, fmt.Sprint("has claimed epoch ", epoch))
	b.has("a ")
}

func TestSyncNeedsARestorableEpoch(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	a := s.host().insert("a").replicate("--interval", "1h").healthy()
	store, err := bucket.Open(t.Context(), s.s3.Options("app"))
	s.check(err)
	s.await("the first compactions, which would repair the epoch", func() bool { return len(buckettest.Keys(t, store, "epoch-0000000001/0001/")) > 0 })
	s.check(store.Delete(t.Context(), buckettest.Keys(t, store, "epoch-")...))
	a.insert("b").run(0, `"epoch": 2`, "sync", a.db, "--json")
	a.kill()
	s.restored().has("a b ")
}

func TestSyncInADirectory(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...)
	f.flags = []string{"--interval", "1h"}
	a := f.launch(f.add()).healthy()
	f.check(os.Mkdir(a.beside("tenants").db, 0o700))
	f.commit()
	commits, tenant := f.commits(), a.beside("tenants/new.db").insert("first")
	a.run(0, "safe", "sync", tenant.db)
	a.run(1, "is not among the databases", "sync", a.beside("app.db.bak").insert("copy").db)
	a.kill()
	restored := f.add()
	restored.run(0, "Restored", "restore", f.url, f.path(restored))
	f.holds(restored, commits)
	restored.beside("tenants/new.db").has("first ")
}

// BenchmarkSync measures a commit and its sync, one after the other.
func BenchmarkSync(b *testing.B) {
	for _, latency := range []time.Duration{30 * time.Millisecond, 150 * time.Millisecond} {
		for name, files := range map[string][]string{"one-file": fourFiles[:1], "four-files": fourFiles} {
			b.Run(fmt.Sprint(latency, "/", name), func(b *testing.B) {
				f := onS3For(b).fleet(files...)
				f.command = func(*host) string { return "sleep 1000" }
				a := f.add()
				for _, name := range files {
					a.beside(name).insert("a")
				}
				f.launch(a).healthy()
				f.setLatency(latency)
				var total time.Duration
				for b.Loop() {
					a.insert("x")
					began := time.Now()
					a.syncAnswers("", "", http.StatusOK, "")
					total += time.Since(began)
				}
				b.ReportMetric(total.Seconds()*1000/float64(b.N), "mean-ms")
			})
		}
	}
}
