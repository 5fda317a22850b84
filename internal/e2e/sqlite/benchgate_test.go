package sqlite

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// timer is Debian's Python on one database, which times the statements that it gets.
type timer struct {
	*site
	requests io.Writer
	answers  *bufio.Reader
}

func (t timer) run(count int, statement string) (seconds float64) {
	t.Helper()
	_, err := fmt.Fprintln(t.requests, count, statement)
	t.check(err)
	_, err = fmt.Fscanln(t.answers, &seconds)
	t.check(err)
	return seconds
}

// timers returns one on a plain file, and one that is the application of a primary with a standby.
func (f *fleet) timers() (plain, gated timer) {
	script, err := filepath.Abs("testdata/drivers/timer.py")
	f.check(err)
	command := func(db string) (string, timer) {
		requests, answers := f.namedPipe(), f.namedPipe()
		return fmt.Sprintf("exec /usr/bin/python3 '%s' '%s' <'%s' >'%s'", script, db, requests.Name(), answers.Name()), timer{f.site, requests, bufio.NewReader(answers)}
	}
	line, plain := command(f.host().db)
	f.background(line)
	f.command = func(h *host) string {
		line, t := command(h.db)
		if h == f.hosts[0] {
			gated = t
		}
		return line
	}
	f.startUnwired()
	for _, t := range []timer{plain, gated} {
		t.run(1, "PRAGMA journal_mode=WAL")
		t.run(1, "CREATE TABLE t (id INTEGER PRIMARY KEY, value BLOB)")
	}
	return plain, gated
}

// startUnwired starts two hosts whose link has no proxy.
func (f *fleet) startUnwired() {
	for range 2 {
		h := f.add()
		h.wire = nil
		f.launch(h).healthy()
	}
	f.ready()
}

// background runs a shell command outside holdfast until the test ends.
func (s *site) background(command string) {
	cmd := exec.CommandContext(s.Context(), "/bin/sh", "-c", command)
	s.check(cmd.Start())
	s.Cleanup(func() { _ = cmd.Wait() })
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// BenchmarkGate compares commits with those of plain SQLite with FULL, in turns on the machine's own disk.
func BenchmarkGate(b *testing.B) {
	const oneRow, pages = "INSERT INTO t (value) VALUES (randomblob(100))", "INSERT INTO t (value) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d) SELECT randomblob(4000) FROM n"
	for _, c := range []struct {
		name, synchronous, statement string
		count                        int
	}{
		{"FULL", "FULL", oneRow, 3000}, {"NORMAL", "NORMAL", oneRow, 3000},
		{"50MB", "FULL", fmt.Sprintf(pages, 50<<8), 1}, {"1GB", "FULL", fmt.Sprintf(pages, 1<<18), 1},
	} {
		b.Run(c.name, func(b *testing.B) {
			f := onS3For(b).fleet("app.db")
			plain, gated := f.timers()
			plain.run(1, "PRAGMA synchronous=FULL")
			gated.run(1, "PRAGMA synchronous="+c.synchronous)
			var plainTimes, gatedTimes []float64
			for b.Loop() {
				plainTimes = append(plainTimes, plain.run(c.count, c.statement)/float64(c.count))
				gatedTimes = append(gatedTimes, gated.run(c.count, c.statement)/float64(c.count))
				f.settle()
			}
			if strings.Contains(f.hosts[0].output(), givesUpLog) {
				b.Error("the primary gave its standby up")
			}
			b.ReportMetric(median(plainTimes)*1000, "plain-ms")
			b.ReportMetric(median(gatedTimes)*1000, "holdfast-ms")
			b.ReportMetric(median(gatedTimes)/median(plainTimes), "times")
		})
	}
}

// BenchmarkDjango counts the requests that eight clients get answered by Django's own server. Each connects and commits once.
func BenchmarkDjango(b *testing.B) {
	s := onS3For(b).fleet("app.db").shop()
	control := s.host()
	control.exec("PRAGMA journal_mode=WAL")
	s.background(strings.Replace(s.command(control), "&& ", "&& exec ", 1) + " --noreload 2>" + os.DevNull)
	s.startUnwired()
	var names atomic.Int64
	rate := func(h *host) float64 {
		const length = 5 * time.Second
		site, answered := s.sites[h], new(atomic.Int64)
		s.await("Django", func() bool {
			code, _ := site.get("/count/x")
			return code == http.StatusOK
		})
		var clients sync.WaitGroup
		for end, i := time.Now().Add(length), 0; i < 8; i++ {
			clients.Go(func() {
				for time.Now().Before(end) {
					if code, _ := site.get(fmt.Sprint("/add/", names.Add(1))); code == http.StatusOK {
						answered.Add(1)
					}
				}
			})
		}
		clients.Wait()
		return float64(answered.Load()) / length.Seconds()
	}
	var plain, gated []float64
	for b.Loop() {
		plain, gated = append(plain, rate(control)), append(gated, rate(s.hosts[0]))
	}
	b.ReportMetric(median(plain), "plain-requests/s")
	b.ReportMetric(median(gated), "holdfast-requests/s")
}
