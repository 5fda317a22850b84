package filetree

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// site is a primary's directory with its catalog and its bucket.
type site struct {
	*testing.T
	Config
	tracker *Tracker
}

func newSite(t *testing.T) *site {
	t.Parallel()
	s := &site{T: t}
	b, err := bucket.Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()})
	s.check(err)
	catalog, err := dbfile.Open(t.Context(), filepath.Join(t.TempDir(), "catalog.db"))
	s.check(err)
	t.Cleanup(catalog.Close)
	s.Config = Config{
		Root: t.TempDir(), Objects: Objects{b, b}, Log: slog.New(slog.DiscardHandler), Catalog: catalog,
		IsMember: func(string) bool { return false }, IsDatabase: func(string, fs.FileInfo) bool { return false }, Appeared: func(string) {},
		IsBackup: func(name string) bool { return name == "backup" },
	}
	s.restart()
	t.Cleanup(func() { s.tracker.Close() })
	return s
}

func (s *site) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) restart() {
	s.tracker.Close()
	var err error
	s.tracker, err = Start(s.Config)
	s.check(err)
	s.check(s.tracker.Flush(s.Context(), false))
}

func (s *site) write(dir, name, contents string) {
	s.Helper()
	s.check(os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
	s.check(os.WriteFile(filepath.Join(dir, name), []byte(contents), 0o644))
}

func (s *site) append(name, contents string) {
	f, err := os.OpenFile(filepath.Join(s.Root, name), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	s.check(err)
	_, err = f.WriteString(contents)
	s.check(errors.Join(err, f.Close()))
}

func (s *site) has(dir, name, want string) {
	s.Helper()
	if got, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(got) != want {
		s.Fatalf("%s has %d bytes %.20q (%v), want %d bytes %.20q", name, len(got), got, err, len(want), want)
	}
}

// save stores every closed file, and returns the catalog's journal.
func (s *site) save() Journal {
	s.Helper()
	s.check(s.tracker.Flush(s.Context(), false))
	return s.saveNow()
}

// saveNow is save without the wait.
func (s *site) saveNow() Journal {
	s.Helper()
	u := s.tracker.Update(time.Now())
	s.check(s.Catalog.SaveCatalog(nil, nil, u.JournalUpdate))
	s.tracker.Saved(u)
	rows, err := s.Catalog.Journal()
	s.check(err)
	j := Journal{}
	s.check(j.Add(rows))
	return j
}

func (s *site) mirror(dir string) *Mirror {
	s.Helper()
	m := &Mirror{Root: dir, Objects: s.Objects, Log: s.Log, Journal: s.save(), IsMember: s.IsMember}
	_, err := m.Reconcile(s.Context())
	s.check(err)
	return m
}

func (s *site) stored() (keys []string, size int64) {
	objects, err := s.Objects.Large.List(s.Context(), objectsDir, "")
	s.check(err)
	for _, o := range objects {
		keys, size = append(keys, o.Key), size+o.Size
	}
	return keys, size
}

func TestHostsOwnFilesAreKept(t *testing.T) {
	s, standby, outside := newSite(t), t.TempDir(), t.TempDir()
	for _, name := range []string{"differs", "equal", "deleted", "linked/file", "file"} {
		s.write(s.Root, name, "primary")
	}
	s.save()
	s.check(os.Remove(filepath.Join(s.Root, "deleted")))
	for _, name := range []string{"differs", "deleted", "only here", "file/below"} {
		s.write(standby, name, "standby")
	}
	s.write(standby, "equal", "primary")
	s.check(os.Symlink(outside, filepath.Join(standby, "linked")))

	m := s.mirror(standby)
	for _, name := range []string{"differs", "equal", "linked/file", "file"} {
		s.has(standby, name, "primary")
	}
	kept, _ := filepath.Glob(filepath.Join(standby, layout.KeptDir, "*"))
	for _, name := range []string{"differs", "deleted", "file/below"} {
		s.has(kept[0], name, "standby")
	}
	s.has(standby, "only here", "standby")
	if escaped, _ := os.ReadDir(outside); len(escaped) > 0 || fileops.MayExist(filepath.Join(kept[0], "equal")) {
		t.Errorf("outside: %v; or an equal file was kept", escaped)
	}
	var reported []string
	m.Report = func(path string) { reported = append(reported, filepath.Base(path)) }
	for range 2 {
		_, err := m.Reconcile(t.Context())
		s.check(err)
	}
	if !slices.Equal(reported, []string{"only here"}) {
		t.Errorf("reported %q", reported)
	}
}

func TestCostFollowsTheChange(t *testing.T) {
	s := newSite(t)
	contents := strings.Repeat(rand.Text(), 40_000)
	upload := strings.Repeat(rand.Text(), 40_000)
	s.write(s.Root, "log", contents)
	s.write(s.Root, "dir/upload", upload)
	standby := s.mirror(t.TempDir())
	st := s.stream()
	for i := range 50 {
		line := fmt.Sprintln("line", i)
		s.append("log", line)
		contents += line
		st.await()
	}
	st.promote(standby, true)
	s.has(standby.Root, "log", contents)
	s.save()
	s.check(os.Rename(filepath.Join(s.Root, "dir"), filepath.Join(s.Root, "moved")))
	restored := s.mirror(t.TempDir()).Root
	s.has(restored, "log", contents)
	s.has(restored, "moved/upload", upload)
	if _, size := s.stored(); st.bytes.Load() > 50_000 || size > int64(len(contents)+len(upload))+50_000 {
		t.Errorf("%d bytes were streamed and %d stored, for two files of %d", st.bytes.Load(), size, len(contents))
	}
}

func TestOnlyAStopWaitsForALargeBackup(t *testing.T) {
	s := newSite(t)
	unblock := make(chan struct{})
	s.Objects.Large = blockedPuts{s.Objects.Large, func() { <-unblock }}
	s.restart()
	st, contents := s.stream(), strings.Repeat("x", largeBackup+1)
	s.write(s.Root, ".holdfast/staged", contents)
	s.check(os.Rename(filepath.Join(s.Root, ".holdfast/staged"), filepath.Join(s.Root, "backup")))
	s.write(s.Root, "upload", "1")
	st.await()
	j := s.save()
	s.until("the databases may go on", func() bool {
		status := s.tracker.Status()
		return status.Stored == status.Noticed
	})
	if j.Has("backup") || !j.Has("upload") || st.bytes.Load() > 10_000 {
		t.Errorf("%d paths are stored, and %d bytes streamed", len(j), st.bytes.Load())
	}
	close(unblock)
	s.check(s.tracker.Flush(t.Context(), true))
	s.has(s.mirror(t.TempDir()).Root, "backup", contents)
}

func TestChangeInTheMiddleIsNoAppend(t *testing.T) {
	s := newSite(t)
	contents := bytes.Repeat([]byte("x"), 10*edgeSize)
	s.write(s.Root, "file", string(contents))
	standby := s.mirror(t.TempDir())
	st := s.stream()
	contents[5*edgeSize] = 'y'
	s.write(s.Root, "file", string(contents)+"more")
	st.promote(standby, true)
	s.has(standby.Root, "file", string(contents)+"more")
	s.has(s.mirror(t.TempDir()).Root, "file", string(contents)+"more")
}

func TestPromotionAppliesOnlyWholeFiles(t *testing.T) {
	for _, deletes := range []bool{false, true} {
		t.Run(fmt.Sprint("deletes ", deletes), func(t *testing.T) {
			s := newSite(t)
			s.write(s.Root, "rewritten", "old")
			s.write(s.Root, "other/deleted", "old")
			standby := s.mirror(t.TempDir())
			st := s.stream()
			for _, name := range []string{"rewritten", "new"} {
				f, err := os.Create(filepath.Join(s.Root, name))
				s.check(err)
				defer f.Close()
				st.await()
				_, err = f.WriteString("half")
				s.check(err)
			}
			s.write(s.Root, "a/b/closed", "whole")
			s.check(os.Remove(filepath.Join(s.Root, "other/deleted")))
			if unfinished := st.promote(standby, deletes); !slices.Equal(unfinished, []string{"new", "rewritten"}) {
				t.Errorf("reported %q", unfinished)
			}
			s.has(standby.Root, "rewritten", "old")
			s.has(standby.Root, "a/b/closed", "whole")
			if fileops.MayExist(filepath.Join(standby.Root, "new")) || fileops.MayExist(filepath.Join(standby.Root, "other/deleted")) == deletes {
				t.Error("an open file has arrived, or the deletion was handled wrongly")
			}
		})
	}
}

func TestLogDoesNotUndoTheBucket(t *testing.T) {
	s := newSite(t)
	st := s.stream()
	s.write(s.Root, "file", "streamed")
	st.await()
	st.stop()
	st.feed = nil
	s.write(s.Root, "file", "uploaded later")
	standby := s.mirror(t.TempDir())
	st.promote(standby, true)
	s.has(standby.Root, "file", "uploaded later")
}

func TestDeletionWaitsForTheCommits(t *testing.T) {
	s := newSite(t)
	s.write(s.Root, "file", "1")
	s.save()
	before := time.Now()
	s.check(os.Remove(filepath.Join(s.Root, "file")))
	s.check(s.tracker.Flush(t.Context(), false))
	if u := s.tracker.Update(before); !u.IsEmpty() || !u.IsPartial || s.save().Has("file") {
		t.Errorf("%+v", u)
	}
}

func TestRetentionAndRepair(t *testing.T) {
	s := newSite(t)
	s.write(s.Root, "kept", "kept")
	s.write(s.Root, "deleted", "deleted")
	s.write(s.Root, "changed", "first")
	s.save()
	s.check(os.Remove(filepath.Join(s.Root, "deleted")))
	s.write(s.Root, "changed", "second")
	s.save()
	cutoff := time.Now()
	s.write(s.Root, "changed", "third")
	s.check(s.Objects.Large.Put(t.Context(), keyOf(rand.Text()), strings.NewReader("orphan")))
	s.check(s.tracker.Audit(t.Context()))
	for _, c := range []struct {
		cutoff time.Time
		left   string
	}{{cutoff.Add(-time.Hour), "kept deleted first second third orphan"}, {cutoff, "kept second third orphan"}, {cutoff.Add(time.Hour), "kept third"}} {
		s.save()
		s.check(s.tracker.Prune(t.Context(), c.cutoff))
		if _, size := s.stored(); size != int64(len(strings.ReplaceAll(c.left, " ", ""))) {
			t.Fatalf("%d bytes are left, want those of %q", size, c.left)
		}
	}
	if j := s.save(); len(j) != 2 {
		t.Errorf("the journal has %d paths", len(j))
	}
	keys, _ := s.stored()
	s.check(s.Objects.Large.Delete(t.Context(), keys...))
	if missing := s.mirror(t.TempDir()).Missing(); len(missing) != 2 {
		t.Errorf("missing: %q", missing)
	}
	s.check(s.tracker.Audit(t.Context()))
	s.has(s.mirror(t.TempDir()).Root, "changed", "third")
}

func TestFilesOfADroppedKeyAreUploadedAgain(t *testing.T) {
	s := newSite(t)
	plain, want := s.Objects.Large, map[string]string{}
	for _, generation := range []string{"old", "new"} {
		key, err := age.GenerateHybridIdentity()
		s.check(err)
		b := bucket.Encrypt(plain, []age.Recipient{key.Recipient()}, []age.Identity{key}, func(string) bool { return false })
		s.Objects = Objects{b, b}
		s.restart()
		for i := range 5 {
			name := fmt.Sprint(generation, i)
			want[name] = name
			s.write(s.Root, name, name)
		}
		s.save()
	}
	if missing := s.mirror(t.TempDir()).Missing(); len(missing) != 5 {
		t.Fatalf("missing before the audit: %q", missing)
	}
	s.check(s.tracker.Audit(t.Context()))
	restored := s.mirror(t.TempDir()).Root
	for name, contents := range want {
		s.has(restored, name, contents)
	}
}

func TestStartRestoresWhatHasVanished(t *testing.T) {
	s := newSite(t)
	s.write(s.Root, "uploads/one", "1")
	s.write(s.Root, "cache/one", "1")
	standby := s.mirror(t.TempDir())
	s.tracker.Close()
	s.check(os.RemoveAll(filepath.Join(s.Root, "uploads")))
	s.write(s.Root, "new", "2")
	s.Exclude = Exclusions{"cache/"}
	s.restart()
	s.has(s.Root, "uploads/one", "1")
	s.mirror(standby.Root)
	s.has(standby.Root, "new", "2")
	s.has(standby.Root, "cache/one", "1")
	if fileops.MayExist(filepath.Join(s.mirror(t.TempDir()).Root, "cache")) {
		t.Error("an excluded directory was restored")
	}
}

func TestLostEventsAreMadeUpFor(t *testing.T) {
	s := newSite(t)
	s.write(s.Root, "a", "")
	s.write(s.Root, "b", "")
	s.save()
	limit, err := os.ReadFile("/proc/sys/fs/inotify/max_queued_events")
	s.check(err)
	var events int
	_, _ = fmt.Sscan(string(limit), &events)
	s.tracker.update(func() { // so that nothing reads the events
		for i := range min(events, 100_000) + 1 {
			s.check(os.Chmod(filepath.Join(s.Root, []string{"a", "b"}[i%2]), 0o644))
		}
		s.write(s.Root, "dir/unnoticed", "1")
	})
	s.has(s.mirror(t.TempDir()).Root, "dir/unnoticed", "1")
}

func FuzzJournalRow(f *testing.F) {
	const file = `{"kind":"file","size":1,"parts":[{"object":"AAAA","size":1}]}`
	for _, name := range []string{"a/b", "../x", "/etc/x", "a/../../x", ".", "", ".holdfast/catalog.db", "app.db-wal", "a//b"} {
		f.Add(name, []byte(file))
	}
	f.Add("a", []byte(strings.Replace(file, "AAAA", "../holdfast/latest", 1)))
	f.Add("a", []byte(`{"kind":"file","mode":8388608}`))
	f.Fuzz(func(t *testing.T, name string, version []byte) {
		v, err := decode(dbfile.JournalRow{Name: name, Version: version})
		if err != nil {
			return
		}
		full := filepath.Join("/root", name)
		if v.Kind != Orphan && (!strings.HasPrefix(full, "/root/") || strings.Contains(full+"/", "/.holdfast/")) || v.Mode&^0o777 != 0 || !json.Valid(v.encode().Version) {
			t.Errorf("accepted %q: %+v", name, v)
		}
		for _, p := range v.Parts {
			if !strings.HasPrefix(filepath.Clean(keyOf(p.Object)), objectsDir) {
				t.Errorf("accepted the object %q", p.Object)
			}
		}
	})
}

// Compaction can leave a database only at a time before or after the catalog's.
func TestRestoreCoversTheTimesOfTheDatabases(t *testing.T) {
	s := newSite(t)
	s.write(s.Root, "long gone", "1")
	s.write(s.Root, "just gone", "1")
	s.save()
	s.check(os.Remove(filepath.Join(s.Root, "long gone")))
	s.save()
	earliest := time.Now()
	s.check(os.Remove(filepath.Join(s.Root, "just gone")))
	restored := s.save()
	s.write(s.Root, "just after", "1")
	s.save()
	latest := time.Now()
	s.write(s.Root, "long after", "1")
	s.check(os.Remove(filepath.Join(s.Root, "just after")))
	restored.Undelete(earliest.UnixNano())
	restored.Extend(s.save(), latest.UnixNano())
	for name, want := range map[string]bool{"long gone": false, "just gone": true, "just after": true, "long after": false} {
		if restored.Has(name) != want {
			t.Errorf("%s: present is not %t", name, want)
		}
	}
}

// The watcher may learn of a file only when that has its first bytes, or together with its directory.
func TestNewFileIsStoredOnlyWhole(t *testing.T) {
	s := newSite(t)
	for _, name := range []string{"video", "ab/cd/video"} {
		var f *os.File
		s.tracker.update(func() { // keeps the watcher waiting
			s.write(s.Root, filepath.Dir(name)+"/whole", "1")
			var err error
			f, err = os.Create(filepath.Join(s.Root, name))
			s.check(err)
			_, err = f.WriteString("first ")
			s.check(err)
			s.tracker.catchUp()
			_, err = f.WriteString("second ")
			s.check(err)
		})
		s.requirePartial(name, func() {})
		_, err := f.WriteString("last")
		s.check(errors.Join(err, f.Close()))
		if versions := s.save()[name]; len(versions) != 1 || versions[0].Size != 17 {
			t.Errorf("%s has the versions %+v", name, versions)
		}
	}
}

func TestOwnFilesAreNotReportedWhileTheyArrive(t *testing.T) {
	s, dir := newSite(t), t.TempDir()
	var reported []string
	m := &Mirror{Root: dir, Objects: s.Objects, Log: s.Log, IsMember: s.IsMember, Report: func(path string) { reported = append(reported, filepath.Base(path)) }}
	for _, name := range []string{"a", "b", "own", "backup.bak-shm"} {
		s.write(dir, name, name)
	}
	for _, uploaded := range []string{"", "a", "b", "", ""} {
		if uploaded != "" {
			s.write(s.Root, uploaded, uploaded)
		}
		m.Journal = s.save()
		_, err := m.Reconcile(t.Context())
		s.check(err)
	}
	if !slices.Equal(reported, []string{"own"}) {
		t.Errorf("reported %q", reported)
	}
}
