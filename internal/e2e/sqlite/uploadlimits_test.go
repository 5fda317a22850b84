package sqlite

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// rm -r reaches the uploads before it reaches the databases.
func TestDeletedDirectoryCostsNoUpload(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...)
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.put("uploads/a", "a")
	b.await("the upload", func() bool { return b.contentsOf("uploads/a") == "a" })
	f.check(os.RemoveAll(a.beside("uploads").db))
	f.commit()
	f.check(os.Rename(filepath.Dir(a.db), filepath.Join(t.TempDir(), "gone")))
	a.logged("handover incomplete")
	f.ready()
	for _, h := range hosts {
		h.await("the upload on each host", func() bool { return h.contentsOf("uploads/a") == "a" })
	}
}

func TestHugeFileGoesThroughTheBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const size = 300 << 20
	f := onDirectory(t).fleet(fourFiles[:2]...)
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.put("../huge", "")
	f.check(os.Truncate(a.beside("../huge").db, size))
	f.check(os.Rename(a.beside("../huge").db, a.beside("huge").db))
	f.commit()
	a.run(0, "", "sync", f.path(a), "--timeout", patience.String())
	if strings.Contains(a.output(), givesUpLog) {
		t.Error("the file has cost the standby")
	}
	a.kill()
	f.holds(f.primary(a), f.commits())
	if info, err := os.Stat(b.beside("huge").db); err != nil || info.Size() != size {
		t.Errorf("%v, %v", info, err)
	}
}

func TestTooFewWatchesAreNotReady(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const limited = `unshare --user --map-root-user sh -c 'echo 20 >/proc/sys/user/max_inotify_watches && exec "$@"' sh `
	if exec.CommandContext(t.Context(), "sh", "-c", limited+"true").Run() != nil {
		testenv.SkipMissing(t, "user namespaces", "they limit inotify for one process")
	}
	f := onDirectory(t).fleet(fourFiles[:2]...)
	f.program = filepath.Join(t.TempDir(), "holdfast")
	f.check(os.WriteFile(f.program, fmt.Appendf(nil, "#!/bin/sh\nexec %s'%s' \"$@\"\n", limited, testbin.Build(t)), 0o700))
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	for i := range 30 {
		a.put(fmt.Sprint(i, "/first"), "1")
	}
	b.awaitStatus("fs.inotify.max_user_watches")
	a.put("29/unwatched", "2")
	b.await("the file that only a scan finds", func() bool { return b.contentsOf("29/unwatched") == "2" })
	b.answers("/health", 200, `"failover_ready":false`)
}

func TestEncryptionCoversUploads(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const secret = "Qx7Zp2Kw9Vb4"
	s := onDirectory(t)
	identity, key := s.ageKey()
	a := s.host().insert("a")
	a.put(secret+"/upload", secret)
	want := a.otherFiles()
	s.copyFiles(strings.TrimPrefix(identity, "--age-identity-file="), a.beside("key.txt").db)
	a.run(0, "complete=true", "replicate", filepath.Dir(a.db), s.url, "--exec", "true", "--age-identity-file", a.beside("key.txt").db)
	s.requireEncrypted(key, secret)
	s.restoredDirectory(identity).mirrors(want)
}

// After five minutes, only compacted files are left, so a database and the list of files are restored to different moments.
func TestRestoreFromCompactedFilesHasEveryUpload(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).withUploads("before")
	a := f.launch(f.add()).healthy()
	streams := filepath.Join(f.dir, replica.StreamsDir(1), "*")
	var times []time.Time
	for n := 1; n <= 3; n++ {
		f.await("a compaction", func() bool {
			compacted, _ := filepath.Glob(filepath.Join(streams, "ltx/1/*.ltx"))
			return len(compacted) >= n
		})
		time.Sleep(5 * time.Second)
		times = append(times, time.Now())
	}
	a.stop()
	for _, replica := range []string{streams, filepath.Join(f.dir, replica.Dir(1))} {
		increments, _ := filepath.Glob(filepath.Join(replica, "ltx/0/*.ltx"))
		for _, path := range increments {
			f.check(os.Remove(path))
		}
		restored := f.restoredDirectory("--to-time=" + times[1].Format(time.RFC3339Nano))
		restored.hasEveryUpload()
		rows, all := len(strings.Fields(restored.rows())), len(strings.Fields(a.rows()))
		if files, _ := filepath.Glob(restored.beside("uploads/*/*/*").db); rows < 10 || len(files) >= all {
			t.Errorf("%d of %d rows, and %d files", rows, all, len(files))
		}
	}
}
