package sqlite

import (
	"database/sql"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// console is a connection outside the application that stays open, as that of `rails console` does.
type console struct {
	*host
	db *sql.DB
}

func (h *host) console() console {
	c := console{h, h.open("rw")}
	h.Cleanup(func() { _ = c.db.Close() })
	h.check(c.write("before"))
	return c
}

func (c console) write(value string) error {
	_, err := c.db.ExecContext(c.Context(), schema+"INSERT INTO t (value) VALUES (?)", value)
	return err
}

// onlyReads requires that the console is refused a write, and can still read.
func (c console) onlyReads() {
	c.Helper()
	c.requireSealError(c.write("lost"))
	c.sees("before")
}

func (c console) sees(value string) {
	c.Helper()
	rows := values(c.db)
	if !setOf(rows)[value] {
		c.Fatalf("the console reads %q, want %s", rows, value)
	}
}

func TestDeployWithAnOpenConsole(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onDirectory(t).fleet(files...)
			hosts := f.start(2)
			a, b := hosts[0], hosts[1]
			a.answers("/health", 200, `"failover_ready":true`)
			console, files := a.console(), f.statFiles()
			a.stop()
			console.onlyReads()
			a.refusesWrites()
			b.logged("lossless=true")
			b.receives("before")

			later := f.commit().value
			f.launch(a).receives(later)
			console.onlyReads()
			console.sees(later)
			a.keepsNothing()
			f.requireSameFiles(files)
		})
	}
}

// deployBesideAWriter hands over on a slow bucket, and requires that no commit is lost. outside starts to
// write before the stop. The function that it returns gives the acknowledged values afterwards.
func deployBesideAWriter(t *testing.T, outside func(a *host, uploading <-chan struct{}) (acked func() []string)) {
	testenv.SkipUnlessLong(t)
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...)
			f.command = func(*host) string { return "sleep 600" }
			a, b := f.add().insert("a"), f.add()
			f.launch(a).healthy()
			f.launch(b)
			f.ready()
			// A stop uploads the mark of each file. A directory adds the catalog's mark, and then the catalog's new entry.
			last := map[string]int32{"file": 1, "directory": 3}[layout]
			uploading := make(chan struct{})
			var uploads atomic.Int32
			a.filter(func(r *http.Request) bool {
				if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/0000/") {
					if uploads.Add(1) == last {
						close(uploading)
					}
					time.Sleep(500 * time.Millisecond)
				}
				return true
			})
			acked := outside(a, uploading)
			a.stop()
			f.primary(a).has("a " + strings.Join(acked(), " ") + " ")
			b.logged("lossless=true")
			f.launch(a)
			f.ready()
			a.keepsNothing()
		})
	}
}

func TestDeployBesideAConsoleThatKeepsWriting(t *testing.T) {
	testenv.SkipUnlessLong(t)
	deployBesideAWriter(t, func(a *host, _ <-chan struct{}) func() []string {
		console, done := a.console(), make(chan []string, 1)
		go func() {
			acked := []string{"before"}
			for console.write(strconv.Itoa(len(acked))) == nil {
				acked = append(acked, strconv.Itoa(len(acked)))
				time.Sleep(10 * time.Millisecond)
			}
			done <- acked
		}()
		return func() []string { return <-done }
	})
}

func TestCronJobDuringTheLastUpload(t *testing.T) {
	testenv.SkipUnlessLong(t)
	deployBesideAWriter(t, func(a *host, uploading <-chan struct{}) func() []string {
		job := exec.CommandContext(a.Context(), testenv.Program(a, "sqlite3"), "-cmd", ".timeout 5000", a.db, "INSERT INTO t (value) VALUES ('cron')")
		done := make(chan error, 1)
		go func() {
			select {
			case <-uploading:
				done <- job.Run()
			case <-a.Context().Done():
			}
		}()
		return func() []string {
			a.await("the job", func() bool { return len(done) > 0 })
			a.check(<-done)
			return []string{"cron"}
		}
	})
}

// Without a standby, the same host resumes with every commit.
func TestStopOfASingleHostLocksNobodyOut(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	f.command = func(*host) string { return "sleep 600" }
	a := f.launch(f.add()).healthy()
	console := a.console()
	var refused atomic.Bool
	a.filter(func(r *http.Request) bool {
		if r.Method == http.MethodPut && console.write("during") != nil {
			refused.Store(true)
		}
		return true
	})
	began := strings.Count(a.rows(), "during")
	a.check(a.cmd.Process.Signal(syscall.SIGTERM))
	a.logged("msg=stopped")
	if refused.Load() || strings.Count(a.rows(), "during") == began {
		t.Error("the console could not write during the stop")
	}
}

// interruptedHost returns a host that was stopped while a console had the write lock.
func interruptedHost(t *testing.T, layout string) (a *host, c console, start func() *host) {
	a = onDirectory(t).host().insert("a")
	path := a.db
	if layout == "directory" {
		path = filepath.Dir(a.db)
	}
	start = func() *host { return a.start("replicate", path, a.url, "--exec", "sleep 100") }
	c = start().healthy().console()
	a.await("the upload", func() bool { return a.status().Lag == 0 })
	_, err := c.db.ExecContext(t.Context(), "BEGIN IMMEDIATE; INSERT INTO t (value) VALUES ('open')")
	a.check(err)
	a.check(a.cmd.Process.Signal(syscall.SIGTERM))
	a.exits(130, "end the write transaction of process")
	return a, c, start
}

// The application can still read while a console has the write lock, so a restart must not keep it down.
func TestRestartDuringAConsolesTransaction(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, c := range []struct{ layout, end, want string }{
		{"file", "COMMIT", "a before open after "},
		{"file", "ROLLBACK", "a before after "},
		{"directory", "COMMIT", "a before open after "},
	} {
		t.Run(c.layout+"/"+c.end, func(t *testing.T) {
			a, console, start := interruptedHost(t, c.layout)
			start().logged("application started")
			a.announces("write_locked", "has held the write lock")
			if status := a.status(); len(status.Alarms) != 1 || status.Epoch != 1 {
				t.Errorf("want only write_locked in epoch 1: %+v", status)
			}
			a.check(a.cmd.Process.Signal(syscall.SIGTERM))
			a.exits(130, "end the write transaction of process")
			start().await("the alarm", func() bool {
				code, body := a.get("/health")
				if code == http.StatusOK {
					t.Fatal("a restart made the host healthy")
				}
				return strings.Contains(body, "write_locked")
			})
			_, err := console.db.ExecContext(t.Context(), c.end+"; PRAGMA wal_checkpoint")
			a.check(err)
			a.check(console.db.Close())
			a.insert("after").healthy().stop()
			if c.layout == "directory" {
				a.restoredDirectory().has(c.want)
			} else {
				a.restored().has(c.want)
			}
		})
	}
}

// After a checkpoint, the transaction may reuse the WAL, so uploads need a snapshot and must wait for it.
// The application starts all the same, and nothing calls its database replicated meanwhile.
func TestStartThatNeedsTheWriteLock(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, layout := range []string{"file", "directory"} {
		t.Run(layout, func(t *testing.T) {
			a, console, start := interruptedHost(t, layout)
			_, err := console.db.ExecContext(t.Context(), "COMMIT; PRAGMA wal_checkpoint(TRUNCATE); BEGIN IMMEDIATE; INSERT INTO t (value) VALUES ('second')")
			a.check(err)
			start().logged("application started")
			a.await("an alarm that names the process", func() bool {
				code, body := a.get("/health")
				if code == http.StatusOK {
					t.Fatal("the host is healthy, although a commit is not in the bucket")
				}
				return strings.Contains(body, fmt.Sprint("process ", os.Getpid()))
			})
			if layout == "directory" { // the other databases do not wait
				a.beside("other.db").insert("meanwhile")
				a.await("the other database in the bucket", func() bool { return len(a.status().Files) == 2 })
				a.restoredDirectory().beside("other.db").has("meanwhile ")
			}
			a.check(a.cmd.Process.Signal(syscall.SIGTERM))
			a.exits(3, "end the write transaction of process")
			if strings.Contains(a.output(), "complete=true") {
				t.Error("the stop was called complete")
			}

			start().logged("application started")
			_, err = console.db.ExecContext(t.Context(), "COMMIT")
			a.check(err)
			a.check(console.db.Close())
			a.insert("after").healthy().stop()
			if want := "a before open second after "; layout == "directory" {
				a.restoredDirectory().has(want)
			} else {
				a.restored().has(want)
			}
		})
	}
}

func TestConsoleWorksAgainWhenItsHostResumes(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.answers("/health", 200, `"failover_ready":true`)
	used, unused := a.console(), a.console()
	b.kill()
	a.stop()
	used.onlyReads()
	f.launch(a).healthy()
	f.check(unused.write("after"))
	used.onlyReads() // a connection that has read the seal must reconnect
	a.insert("reconnected")
	f.launch(b).receives("reconnected")
	b.receives("after")
}

func TestConsoleOutlastsARestartOfTheOnlyHost(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	a := f.launch(f.add()).healthy()
	console := a.console()
	a.stop()
	f.check(console.write("meanwhile"))
	f.launch(a).healthy().stop()
	f.restored().receives("meanwhile")
}
