package sqlite

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// makeCheckpointDue dates the file back, because Litestream checkpoints once it is a minute old.
func (h *host) makeCheckpointDue() {
	if err := os.Chtimes(h.db, time.Time{}, time.Now().Add(-time.Hour)); err != nil {
		h.Error(err)
	}
}

// deployBesideACheckpoint hands a directory over, and requires that the former primary finds all its commits in the bucket.
// The upload after the database's last commit is slow. beforeStop runs on the primary, and so does onCatalog, at the catalog's next upload.
func deployBesideACheckpoint(t *testing.T, beforeStop, onCatalog func(*host)) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db", "absent.db")
	f.command = func(*host) string { return "sleep 600" }
	a, b := f.add().insert("a"), f.add()
	f.launch(a).healthy()
	f.launch(b)
	f.ready()

	var database, catalog atomic.Int32
	a.filter(func(r *http.Request) bool {
		switch {
		case r.Method != http.MethodPut || !strings.Contains(r.URL.Path, "/0000/"):
		case strings.Contains(r.URL.Path, replica.StreamsDir(1)):
			if database.Add(1) == 2 {
				time.Sleep(4 * time.Second)
			}
		case catalog.Add(1) == 1:
			onCatalog(a)
		}
		return true
	})
	beforeStop(a)
	a.stop()
	if catalog.Load() == 0 {
		t.Fatal("the stop did not upload the catalog")
	}
	f.primary(a).has("a ")
	f.launch(a)
	f.ready()
	if kept, _ := filepath.Glob(a.beside("*.old-*").db); kept != nil {
		t.Errorf("a clean stop left %q", kept)
	}
}

// Litestream ends a checkpoint with a commit of its own, which must not look like a lost one.
func TestCheckpointWithTheLastUpload(t *testing.T) {
	testenv.SkipUnlessLong(t)
	deployBesideACheckpoint(t, func(a *host) {
		a.makeCheckpointDue()
		pid, err := strconv.Atoi(regexp.MustCompile(`file=app.db .*litestream_pid=(\d+)`).FindStringSubmatch(a.output())[1])
		a.check(err)
		a.check(syscall.Kill(pid, syscall.SIGSTOP)) // until the stop has given its preparation up, and has marked the file
		time.AfterFunc(3*time.Second, func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	}, func(*host) {})
}

func TestCheckpointDueAfterTheLastUpload(t *testing.T) {
	testenv.SkipUnlessLong(t)
	deployBesideACheckpoint(t, func(*host) {}, func(a *host) {
		a.makeCheckpointDue()
		time.Sleep(7 * time.Second) // an idle Litestream is asked to checkpoint every 5 s
	})
}
