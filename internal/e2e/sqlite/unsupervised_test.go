package sqlite

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The application has a service of its own, and its host reboots.
func TestRebootWithoutExec(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...)
			a, b := f.add().insert("a"), f.add()
			a.start("replicate", f.path(a), f.url).healthy()
			b.start("follow", f.url, f.path(b)).healthy()
			a.stop()

			a.filter(func(*http.Request) bool { time.Sleep(50 * time.Millisecond); return true })
			awaitReady := a.notifySocket()
			a.start("replicate", f.path(a), f.url)
			awaitReady()
			a.insert("ordered").healthy().reconnect()
			a.stop()

			reader, early := console{a, a.open("ro")}, a.idleShell()
			defer func() { _ = reader.db.Close() }()
			reader.sees("ordered")
			a.shellAnswers(early, selectRows, "ordered")
			a.start("replicate", f.path(a), f.url)
			a.answers("/health", 503, "(sqlite3) connected while the file was sealed").answers("/primary", 200, "")
			a.await("the alarm in status", func() bool { return strings.Contains(fmt.Sprint(a.status()), "cannot_write") })
			a.stop()
			a.start("replicate", f.path(a), f.url).answers("/health", 503, "(sqlite3) connected while the file was sealed")
			a.shellAnswers(early, insertStale, readonlyError)
			early(fmt.Sprint(".open ", os.DevNull))
			a.healthy().stop()

			dashboard := a.idleShell()
			a.shellAnswers(dashboard, selectRows, "ordered")
			a.start("replicate", f.path(a), f.url).answers("/health", 503, "connected while the file was sealed")
			a.await("the end of the alarm beside an application that writes", func() bool {
				code, _ := a.insert("application").get("/health")
				return code == http.StatusOK
			})
		})
	}
}

func TestWorkerOutlastsACrashOfHoldfast(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...)
			a := f.launch(f.add()).healthy()
			f.commit()
			a.run(0, "", "sync", f.path(a)) // a connection holds a lock only in WAL mode
			worker := a.console()
			a.kill()
			a.filter(func(r *http.Request) bool { return r.URL.Query().Has("prefix") || a.swallow() })
			awaitReady := a.notifySocket()
			f.launch(a)
			awaitReady()
			f.check(worker.write("alone"))
			a.reconnect()
			a.healthy()

			b := f.launch(f.add())
			f.ready()
			b.receives("alone")
			a.kill()
			f.launch(a)
			awaitReady()
			worker.onlyReads()
		})
	}
}
