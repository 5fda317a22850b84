package sqlite

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// uplink is a simulated line that a host's link and its uploads share. Each sender has its turn.
type uplink struct {
	rate int // in bytes a second

	mu   sync.Mutex
	free time.Time
}

func (u *uplink) carry(bytes int) {
	u.mu.Lock()
	if time.Until(u.free) < -2*time.Millisecond { // a late wake-up costs no bandwidth
		u.free = time.Now()
	}
	u.free = u.free.Add(time.Duration(bytes) * time.Second / time.Duration(u.rate))
	done := u.free
	u.mu.Unlock()
	time.Sleep(time.Until(done))
}

type slowBody struct {
	io.ReadCloser
	uplink *uplink
}

func (b slowBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p[:min(len(p), 16<<10)])
	b.uplink.carry(n)
	return n, err
}

// limitUplink slows down what the host sends.
func (h *host) limitUplink(megabits int) {
	u := &uplink{rate: megabits * 1_000_000 / 8}
	h.wire.uplink.Store(u)
	h.filter(func(r *http.Request) bool {
		r.Body = slowBody{r.Body, u}
		return true
	})
}

// putRandom writes a file that neither compresses nor repeats itself.
func (h *host) putRandom(name string, size int64) {
	h.Helper()
	f, err := os.Create(h.beside(name).db)
	h.check(err)
	_, err = io.CopyN(f, rand.Reader, size)
	h.check(err)
	h.check(f.Close())
}

func TestFailoverDoesNotWaitForALargeFile(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...)
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.put("pack", "old")
	a.run(0, "", "sync", f.path(a))
	a.limitUplink(8)
	a.putRandom("photo", 20<<20)
	a.putRandom("video", 40<<20)
	a.putRandom("changed", 40<<20)
	f.check(os.Remove(a.beside("pack").db))
	a.put("small", "1")
	b.awaitStatus("On its way      video")
	uploaded := f.commit()
	var restored *host
	var out []byte
	f.await("later rows in the bucket", func() bool {
		restored = &host{site: f.site, db: t.TempDir() + "/storage/app.db"}
		out = f.host().run(0, "", "restore", f.url, restored.beside("").db+"/")
		return len(restored.lacks([]commit{uploaded})) == 0
	})
	if !strings.Contains(string(out), "lacks video, which was still on its way") || strings.Contains(a.output(), givesUpLog) {
		t.Errorf("the standby was given up, or restore says:\n%s", out)
	}
	want := a.otherFiles()

	powerOn := f.powerCut(a)
	acknowledged := f.commits()
	f.holds(f.primary(a), acknowledged)
	for _, h := range []*host{b, restored} {
		if got := h.contentsOf("pack") + h.contentsOf("small") + h.contentsOf("photo") + h.contentsOf("video"); got != "old1" {
			t.Errorf("%s has %.20q", h.db, got)
		}
	}
	b.logged(`the old primary has it" file=photo`)
	b.logged(`the old primary has it" file=video`)
	b.logged(`file="the deletion of pack"`)
	b.awaitStatus("Missing         video")
	b.put("changed", "by the new primary")
	powerOn()
	for _, h := range hosts {
		h.await("the files of the old primary", func() bool {
			got := h.otherFiles()
			return got["photo"] == want["photo"] && got["video"] == want["video"] && h.contentsOf("changed") == "by the new primary"
		})
	}
}

func TestHandoverWaitsForALargeFileWhileThePrimaryServes(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...)
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.limitUplink(24)
	a.putRandom("video", 40<<20)
	want := a.contentsOf("video")
	b.awaitStatus("On its way      video")
	before := len(f.commits())
	b.run(0, "", "promote", f.path(b), "--planned")
	b.logged("files are on their way")
	if b.contentsOf("video") != want || strings.Contains(b.output(), "standby_stalled") {
		t.Error("the file is not whole, or the wait has raised an alarm")
	}
	if served := len(f.commits()) - before; served < 30 { // the upload takes over 10 s, and each commit 0.1 s
		t.Errorf("the primary has made only %d commits during the upload", served)
	}
	f.holds(b, f.commits())
}

// BenchmarkLargeUpload reports the longest wait of a commit and the bucket's worst lag while a file takes a line of 100 Mbit/s.
func BenchmarkLargeUpload(b *testing.B) {
	for _, megabytes := range []int64{25, 2000} {
		b.Run(fmt.Sprint(megabytes, "MB"), func(b *testing.B) {
			f := onS3For(b).fleet(fourFiles[:2]...)
			a := f.start(2)[0]
			a.limitUplink(100)
			var lag float64
			first := len(f.commits())
			for b.Loop() {
				a.putRandom("video", megabytes*1_000_000)
				synced := make(chan int, 1)
				go func() {
					cmd := a.command(b.Context(), "sync", f.path(a), "--timeout", "10m")
					_ = cmd.Run() // the exit code says it
					synced <- cmd.ProcessState.ExitCode()
				}()
				for ; len(synced) == 0; time.Sleep(100 * time.Millisecond) {
					var health struct {
						Lag float64 `json:"lag_seconds"`
					}
					_, body := a.get("/health")
					f.check(json.Unmarshal([]byte(body), &health))
					lag = max(lag, health.Lag)
				}
				if code := <-synced; code != 0 || strings.Contains(a.output(), givesUpLog) {
					b.Fatalf("sync has exited with %d, or the standby was given up", code)
				}
			}
			var gaps []time.Duration
			commits := f.commits()
			for i := first + 1; i < len(commits); i++ {
				gaps = append(gaps, time.Duration(commits[i].at-commits[i-1].at))
			}
			b.ReportMetric((slices.Max(gaps) - 100*time.Millisecond).Seconds(), "commit-s") // the application rests for that long
			b.ReportMetric(lag, "lag-s")
		})
	}
}

// BenchmarkSmallFiles has the application write 500 files of 1 kB, in turns with a plain directory on the same disk.
func BenchmarkSmallFiles(b *testing.B) {
	const script = `/usr/bin/python3 -c "
import os, tempfile, time
d = tempfile.mkdtemp(dir='%s')
began = time.perf_counter()
for i in range(500):
    with open(f'{d}/{i}', 'wb') as f: f.write(os.urandom(1000))
print(time.perf_counter() - began)" >took`
	f := onS3For(b).fleet(fourFiles[:2]...)
	f.command = obeying
	a := f.launch(f.add().insert("a")).healthy()
	f.launch(f.add())
	f.ready()
	times := map[string][]float64{}
	for b.Loop() {
		for _, dir := range []string{".", "storage"} {
			a.order(fmt.Sprintf(script, dir))
			took, err := strconv.ParseFloat(strings.TrimSpace(a.contentsOf("../took")), 64)
			f.check(err)
			times[dir] = append(times[dir], took)
			a.run(0, "", "sync", f.path(a))
			f.hosts[1].mirrors(a.otherFiles())
		}
	}
	b.ReportMetric(median(times["."])*1000, "plain-ms")
	b.ReportMetric(median(times["storage"])*1000, "holdfast-ms")
	b.ReportMetric(median(times["storage"])/median(times["."]), "times")
}
