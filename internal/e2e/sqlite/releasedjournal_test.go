package sqlite

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// uploadTime is the modification time of the recorded upload.
var uploadTime = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// longLog is long enough that an appended line becomes a part of its own.
var longLog = strings.Repeat("GET /\n", 12_000)

// replicateOtherFiles leaves a stopped replica of a directory. Its journal has a version of each kind but orphan,
// and a file that has grown.
func (s *site) replicateOtherFiles(flags ...string) {
	a := s.host().insert("a")
	dir := filepath.Dir(a.db)
	a.put("uploads/\xff 100%.txt", "upload")
	s.check(os.Chmod(a.beside("uploads/\xff 100%.txt").db, 0o640))
	s.check(os.Chtimes(a.beside("uploads/\xff 100%.txt").db, uploadTime, uploadTime))
	a.put("requests.log", longLog)
	a.put("replaced", "first")
	a.put("empty", "")
	a.put("deleted", "deleted")
	a.put("cache/page", "excluded later")
	s.check(os.Mkdir(a.beside("vacant").db, 0o700))
	s.check(os.Symlink("replaced", a.beside("link").db))
	replicate := append([]string{"replicate", dir, s.url}, flags...)
	a.start(replicate...).healthy().run(0, "", "sync", dir)

	s.check(appendLine(a.beside("requests.log").db, "POST /"))
	a.put("replaced", "second")
	s.check(os.Remove(a.beside("deleted").db))
	a.insert("b").run(0, "", "sync", dir)
	a.stop()
	a.start(append(replicate, "--exclude", "/cache")...).healthy().insert("c").stop()
}

// hasOtherFiles requires the last state of replicateOtherFiles.
func (h *host) hasOtherFiles() {
	h.Helper()
	h.has("a b c ")
	for name, want := range map[string]string{"uploads/\xff 100%.txt": "upload", "requests.log": longLog + "POST /\n", "replaced": "second", "link": "second"} {
		if got := h.contentsOf(name); got != want {
			h.Errorf("%q has %d bytes, %.20q, want %d bytes", name, len(got), got, len(want))
		}
	}
	for name, want := range map[string]fs.FileMode{"empty": 0, "vacant": fs.ModeDir, "link": fs.ModeSymlink} {
		info, err := os.Lstat(h.beside(name).db)
		h.check(err)
		if info.Mode().Type() != want {
			h.Errorf("%s has the mode %s", name, info.Mode())
		}
	}
	for _, name := range []string{"deleted", "cache/page"} {
		if present(h.beside(name).db) {
			h.Errorf("%s is back", name)
		}
	}
	upload, err := os.Stat(h.beside("uploads/\xff 100%.txt").db)
	h.check(err)
	if upload.Mode() != 0o640 || !upload.ModTime().Equal(uploadTime) {
		h.Errorf("the upload has the mode %s and the time %s", upload.Mode(), upload.ModTime())
	}
}

// TestRecordFileJournal is TestRecordFiles for the bucket of a directory with other files.
func TestRecordFileJournal(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	s.replicateOtherFiles()
	s.restoredDirectory().hasOtherFiles()
	released.RecordDir(t, "sqlite-files/bucket", s.dir, func(string) bool { return true })
}

func TestReleasedFileJournal(t *testing.T) {
	t.Parallel()
	released.EachWith(t, "sqlite-files", func(t *testing.T, r released.Release) {
		s := onDirectory(t)
		s.copyFiles(r.Copy(t, "sqlite-files/bucket"), s.dir)
		s.restoredDirectory().hasOtherFiles()
	})
}

// TestRecordEncryptedReplica is TestRecordFileJournal with a post-quantum age key.
func TestRecordEncryptedReplica(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	identity, key := s.ageKey()
	s.replicateOtherFiles(identity)
	s.requireEncrypted(key, "POST /")
	released.RecordDir(t, "sqlite-encrypted/bucket", s.dir, func(string) bool { return true })
	released.Record(t, "sqlite-encrypted/age-test-key.txt", []byte("# A test key. It protects only the sample replica beside it.\n"+key.String()+"\n"))
}

func TestReleasedEncryptedReplica(t *testing.T) {
	t.Parallel()
	released.EachWith(t, "sqlite-encrypted", func(t *testing.T, r released.Release) {
		s, files := onDirectory(t), r.Copy(t, "sqlite-encrypted")
		s.copyFiles(files+"/bucket", s.dir)
		identity := "--age-identity-file=" + files + "/age-test-key.txt"
		s.host().run(1, "give the private key", "status", s.url)
		s.host().run(3, `"restorable": true`, "status", s.url, identity, "--verify", "--json") // the primary has stopped
		s.restoredDirectory(identity).hasOtherFiles()
	})
}
