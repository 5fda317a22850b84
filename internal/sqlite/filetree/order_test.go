package filetree

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

func (s *site) path(name string) string { return filepath.Join(s.Root, name) }

// replace writes a file as git does.
func (s *site) replace(name, contents string) {
	s.write(s.Root, name+".new", contents)
	s.check(os.Rename(s.path(name+".new"), s.path(name)))
}

// restoreNow returns the directory that a restore would give now, and the files that it would name.
func (s *site) restoreNow() (m *Mirror, lacking []string) {
	s.Helper()
	m = &Mirror{Root: s.TempDir(), Objects: s.Objects, Log: s.Log, Journal: s.saveNow(), IsMember: s.IsMember}
	_, err := m.Reconcile(s.Context())
	s.check(err)
	return m, Names(m.Journal.Lacks(s.late()))
}

func (s *site) late() []Late {
	rows, err := s.Catalog.Late()
	s.check(err)
	late, err := DecodeLate(rows)
	s.check(err)
	return late
}

// holdLargePuts keeps large objects from the bucket until release.
func (s *site) holdLargePuts() (release func()) {
	held := make(chan struct{})
	release = sync.OnceFunc(func() { close(held) })
	s.Objects.Large = blockedPuts{s.Objects.Large, func() { <-held }}
	s.restart()
	s.Cleanup(release)
	return release
}

func randomText(size int) string {
	data := make([]byte, size)
	_, _ = rand.Read(data)
	return string(data)
}

// git gc writes a pack, and then deletes the old ones.
func TestDeletionsWaitForAFileOnItsWay(t *testing.T) {
	s := newSite(t)
	release := s.holdLargePuts()
	s.write(s.Root, "packs/old", "old")
	s.write(s.Root, "refs/main", "old")
	standby := s.mirror(t.TempDir())
	st, unblock := s.stream(), make(chan struct{})
	defer close(unblock)
	st.before.Store(new(func(r *commitlog.Record) {
		if strings.HasPrefix(r.File, "packs/new") && !r.Describes {
			<-unblock
		}
	}))
	pack := randomText(2 * smallFile)
	s.replace("packs/new", pack)
	st.await("packs/new", "packs/new.new")
	s.check(os.Remove(s.path("packs/old")))
	s.replace("refs/main", "new")
	s.until("both sinks have seen that", func() bool {
		s.saveNow()
		return len(s.late()) == 3
	})
	s.write(s.Root, "brief", "1")
	st.await("packs/new", "packs/new.new")
	s.check(os.Remove(s.path("brief")))
	s.write(s.Root, "upload", "1")
	st.await("packs/new", "packs/new.new")
	s.until("the bucket has the small file", func() bool { return s.saveNow().Has("upload") })

	restored, lackedByRestore := s.restoreNow()
	for dir, lacking := range map[string][]string{standby.Root: st.replay(standby, true), restored.Root: lackedByRestore} {
		s.has(dir, "packs/old", "old")
		s.has(dir, "refs/main", "old")
		s.has(dir, "upload", "1")
		if !slices.Equal(lacking, []string{"packs/new", "packs/old", "refs/main"}) || fileops.MayExist(dir+"/brief") || fileops.MayExist(dir+"/packs/new") {
			t.Errorf("it names %q, or has a file that was deleted or is on its way", lacking)
		}
	}
	s.until("status names them", func() bool {
		late, _, _ := s.tracker.Unprotected()
		return slices.Equal(late, []string{"packs/new", "refs/main", "the deletion of packs/old"})
	})
	release()
	s.save()
	restored, lackedByRestore = s.restoreNow()
	s.has(restored.Root, "packs/new", pack)
	s.has(restored.Root, "refs/main", "new")
	if len(lackedByRestore) > 0 || fileops.MayExist(restored.Root+"/packs/old") {
		t.Errorf("it names %q, or has the old pack", lackedByRestore)
	}
}

func TestQueueHoldsDeletionsForTheSuccessorOfADroppedFile(t *testing.T) {
	var q queue
	counted := map[string]*Version{"old": {Name: "old", Kind: Regular}}
	put := func(cut int64, name string, kind Kind, state state) *item {
		it := &item{Version: &Version{Name: name, Kind: kind, Read: cut}, state: state, since: cut}
		q.add([]*item{it})
		return it
	}
	release := func() (names []string) {
		ready, _ := q.release(time.Now(), func(name string) *Version { return counted[name] })
		for _, it := range ready {
			names, counted[it.Name] = append(names, it.Name), it.Version
		}
		return names
	}
	put(1, "first", Regular, moving)
	put(2, "old", Deleted, arrived)
	second := put(3, "second", Regular, moving)
	put(4, "first", Deleted, arrived)
	if names := release(); slices.Contains(names, "old") {
		t.Errorf("%q count while neither pack has arrived", names)
	}
	second.state = arrived
	if names := release(); !slices.Equal(names, []string{"old", "second"}) {
		t.Errorf("%q count", names)
	}
}

func TestFileThatDoesNotHoldStillDelaysOnlyDeletions(t *testing.T) {
	counted := map[string]*Version{}
	for _, name := range []string{"a/busy", "a/deleted", "a/again", "a/replaced", "b/deleted"} {
		counted[name] = &Version{Name: name, Kind: Regular}
	}
	at := func(cut int64, name string, kind Kind) *item {
		return &item{Version: &Version{Name: name, Kind: kind, Read: cut}, state: arrived, since: cut}
	}
	busy := at(1, "a/busy", Regular)
	busy.state, busy.reach = failed, deletions
	var q queue
	q.add([]*item{at(1, "a/again", Deleted), busy, at(1, "a/deleted", Deleted), at(1, "a/replaced", Regular), at(1, "a/temporary", Deleted), at(1, "b/deleted", Deleted)})
	q.add([]*item{at(2, "a/again", Regular)})
	q.release(time.Now(), func(name string) *Version { return counted[name] })
	if len(q) != 2 || q[1].Name != "a/deleted" {
		t.Errorf("%d items wait, and the last is %s", len(q), q[len(q)-1].Name)
	}
}

// index is an application like a search engine or git. It writes a segment, names that in a file which stays open
// and in one that it replaces, and deletes the last segment.
type index struct {
	*site
	open *os.File
	n    int
}

func (x *index) step(size int) {
	x.n++
	x.write(x.Root, fmt.Sprint("index/", x.n), strings.Repeat("s", size))
	_, err := x.open.WriteAt(fmt.Appendf(nil, "%8d", x.n), 0)
	x.check(err)
	x.replace("refs/main", fmt.Sprint(x.n))
	if x.n > 1 {
		x.check(os.Remove(x.path(fmt.Sprint("index/", x.n-1))))
	}
}

// verify returns the step that a directory has reached.
func (x *index) verify(dir string) (n int) {
	x.Helper()
	for _, name := range []string{"index/root", "refs/main"} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		x.check(err)
		n, err = strconv.Atoi(string(bytes.TrimSpace(text)))
		x.check(err)
		if !fileops.MayExist(filepath.Join(dir, fmt.Sprint("index/", n))) {
			segments, _ := filepath.Glob(dir + "/index/*")
			x.Fatalf("%s names segment %d, but the directory has %q", name, n, segments)
		}
	}
	return n
}

func TestEveryStateIsOneThatACrashCouldLeave(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			s, random := newSite(t), mathrand.New(mathrand.NewPCG(seed, 0))
			s.Objects.Large = blockedPuts{s.Objects.Large, func() { time.Sleep(1200 * time.Millisecond) }} // so that it is overdue
			s.restart()
			s.write(s.Root, "index/root", "       0")
			open, err := os.OpenFile(s.path("index/root"), os.O_RDWR, 0)
			s.check(err)
			defer open.Close()
			x := &index{site: s, open: open}
			x.step(1)
			s.check(s.tracker.Flush(t.Context(), true))
			s.save()
			st := s.stream()
			st.before.Store(new(func(r *commitlog.Record) { time.Sleep(time.Duration(len(r.Data)) * 200 * time.Nanosecond) }))
			var latest int
			for round := 0; round < 12 || latest < 100; round++ {
				for range 1 + random.IntN(40) {
					size := 100
					if random.IntN(60) == 0 {
						size = 2 * smallFile
					}
					x.step(size)
					time.Sleep(time.Duration(random.IntN(10)) * time.Millisecond)
				}
				m, _ := s.restoreNow()
				latest = x.verify(m.Root)
				st.replay(m, true)
				x.verify(m.Root)
				if round == 500 {
					t.Fatalf("the bucket stays at step %d of %d", latest, x.n)
				}
			}
			s.check(s.tracker.Flush(t.Context(), true))
			dir := s.mirror(t.TempDir()).Root
			if segments, _ := filepath.Glob(dir + "/index/*"); x.verify(dir) != x.n || len(segments) != 2 {
				t.Errorf("after step %d, the directory has %q", x.n, segments)
			}
		})
	}
}

func TestFileThatStaysOpenIsCopied(t *testing.T) {
	s := newSite(t)
	standby, st := s.mirror(t.TempDir()), s.stream()
	manifest, video := s.beginFile("MANIFEST", "first"), s.beginFile("video", "")
	defer manifest.Close()
	defer video.Close()
	s.until("the standby has the file that rests", func() bool {
		_, err := video.Write(make([]byte, 4096))
		s.check(err)
		time.Sleep(10 * time.Millisecond)
		var has bool
		s.tracker.update(func() { has = st.feed.counted("MANIFEST").exists() })
		return has
	})
	_, err := manifest.WriteString(" second")
	s.check(err)
	s.write(s.Root, "table", "1")
	if lacking := st.promote(standby, true); !slices.Equal(lacking, []string{"video"}) || fileops.MayExist(standby.Root+"/video") {
		t.Errorf("it names %q, or has a partial file", lacking)
	}
	s.has(standby.Root, "MANIFEST", "first second")
}

func TestOpenFileIsCopiedWhileOthersChange(t *testing.T) {
	s := newSite(t)
	f, err := os.Create(s.path("MANIFEST"))
	s.check(err)
	defer func() { _ = f.Close() }()
	_, err = f.WriteString("1")
	s.check(err)
	s.until("the open file is stored", func() bool {
		s.write(s.Root, "table", rand.Text())
		return s.saveNow().Has("MANIFEST")
	})
}

func TestLargeFileIsSentWhileItIsWritten(t *testing.T) {
	s := newSite(t)
	standby, st := s.mirror(t.TempDir()), s.stream()
	defer standby.Close()
	contents := randomText(largeFile + maxPart)
	f := s.beginFile("video.part", contents)
	s.until("the standby downloads its beginning", func() bool {
		_, err := f.WriteString("x")
		s.check(err)
		contents += "x"
		standby.Journal = s.saveNow()
		standby.Prefetch(s.late(), nil)
		staged, _ := filepath.Glob(standby.Root + "/.holdfast/staged/*")
		info, err := os.Stat(strings.Join(staged, ""))
		time.Sleep(50 * time.Millisecond)
		return err == nil && info.Size() >= largeFile+maxPart
	})
	s.check(errors.Join(f.Close(), os.Rename(f.Name(), s.path("video"))))
	standby.Journal = s.save()
	keys, size := s.stored()
	if size != int64(len(contents)) || st.bytes.Load() > 10_000 {
		t.Errorf("%d bytes are stored and %d streamed, for a file of %d", size, st.bytes.Load(), len(contents))
	}
	first := keyOf(standby.Journal.current("video").Parts[0].Object)
	s.check(s.Objects.Large.Delete(t.Context(), keys[slices.Index(keys, first)]))
	s.check(standby.Apply(t.Context(), []string{"video"}))
	s.has(standby.Root, "video", contents)
}

func TestLackingFilesComeBack(t *testing.T) {
	s := newSite(t)
	release := s.holdLargePuts()
	s.write(s.Root, "avatar", "old")
	s.save()
	video := randomText(2 * smallFile)
	for _, name := range []string{"video", "changed"} {
		s.write(s.Root, name, video)
	}
	s.replace("avatar", "new")
	unfinished := s.beginFile("unfinished", "half")
	defer unfinished.Close()
	s.until("the catalog names them", func() bool {
		s.saveNow()
		return len(s.late()) == 4
	})
	restored, _ := s.restoreNow()
	go release()
	s.tracker.Close()

	old := &Mirror{Root: s.Root}
	s.Root = restored.Root
	s.restart()
	s.write(s.Root, "changed", "by the new primary")
	s.save()
	held := old.Holds(s.late())
	if names := Names(held); !slices.Equal(slices.Sorted(slices.Values(names)), []string{"avatar", "video"}) {
		t.Fatalf("the old primary offers %q", names)
	}
	s.check(s.Objects.Return(t.Context(), old.Root, held))
	s.until("nothing is lacking", func() bool {
		s.save()
		return len(s.late()) == 0
	})
	dir := s.mirror(t.TempDir()).Root
	s.has(dir, "video", video)
	s.has(dir, "avatar", "new")
	s.has(dir, "changed", "by the new primary")
}

func TestWaitingDeletionEndsWithItsPrimary(t *testing.T) {
	for _, comesBack := range []bool{true, false} {
		t.Run(fmt.Sprint("it comes back: ", comesBack), func(t *testing.T) {
			s := newSite(t)
			release := s.holdLargePuts()
			s.write(s.Root, "docs/private", "1")
			s.save()
			s.replace("video", randomText(2*smallFile))
			s.check(os.Remove(s.path("docs/private")))
			s.until("the catalog names both", func() bool {
				s.saveNow()
				return slices.Equal(Describe(Journal{"docs/private": {{Kind: Regular}}}.Lacks(s.late())), []string{"the deletion of docs/private", "video"})
			})
			restored, _ := s.restoreNow()
			go release()
			s.tracker.Close()
			old := &Mirror{Root: s.Root}
			s.Root = restored.Root
			s.restart()
			if _, _, lacking := s.tracker.Unprotected(); !slices.Equal(lacking, []string{"video"}) {
				t.Errorf("status names %q", lacking)
			}
			if comesBack {
				s.check(s.Objects.Return(t.Context(), old.Root, old.Holds(s.late())))
			} else {
				s.write(s.Root, "video", "another")
			}
			s.until("nothing is lacking", func() bool {
				s.save()
				return len(s.late()) == 0
			})
			if !fileops.MayExist(s.path("docs/private")) {
				t.Error("a file is gone that the application has had since the failover")
			}
		})
	}
}

func TestOldFilesDoNotOutliveTheirRefusedDatabase(t *testing.T) {
	for _, name := range []string{"at a start", "while it runs"} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			copyBackup := func() {
				s.write(s.Root, "avatar", "old")
				s.write(s.Root, "deleted", "old")
			}
			copyBackup()
			s.save()
			s.write(s.Root, "avatar", "current")
			s.check(os.Remove(s.path("deleted")))
			s.save()
			deleted := time.Now()
			if name == "at a start" {
				s.tracker.Close()
			}
			copyBackup()
			s.write(s.Root, "new", "1")
			if name != "at a start" {
				s.save()
			}
			s.Stale = name == "at a start"
			if !s.Stale {
				s.Lost = deleted.Add(accidentGap)
			}
			s.restart()
			dir := s.mirror(t.TempDir()).Root
			s.has(dir, "avatar", "current")
			s.has(dir, "new", "1")
			if fileops.MayExist(dir + "/deleted") {
				t.Error("a deleted file is back")
			}
		})
	}
}

func TestUploadIntoANewFolderIsNotCopiedInPart(t *testing.T) {
	s := newSite(t)
	var files []*os.File
	s.tracker.update(func() { // before the folder has a watch
		s.check(os.MkdirAll(s.path("ab/cd"), 0o755))
		for _, contents := range []string{"", "first"} {
			f, err := os.Create(s.path("ab/cd/upload" + contents))
			s.check(err)
			_, err = f.WriteString(contents)
			s.check(err)
			files = append(files, f)
		}
	})
	if j := s.save(); j.Has("ab/cd/upload") || j.Has("ab/cd/uploadfirst") {
		t.Error("an open file is stored")
	}
	s.check(errors.Join(files[0].Close(), files[1].Close()))
	s.has(s.mirror(t.TempDir()).Root, "ab/cd/uploadfirst", "first")
}

func TestDeletionsBeforeALossAreTakenBack(t *testing.T) {
	lost, j := time.Now(), Journal{}
	for name, c := range map[string]struct{ age, deleted time.Duration }{
		"on purpose": {time.Hour, 20 * time.Second}, "first": {time.Hour, 6500 * time.Millisecond}, "second": {time.Hour, 5700 * time.Millisecond},
		"third": {time.Hour, 4900 * time.Millisecond}, "new": {2 * time.Second, time.Second},
	} {
		j[name] = []*Version{{Kind: Regular, Changed: lost.Add(-c.age).UnixNano()}, {Kind: Deleted, Changed: lost.Add(-c.deleted).UnixNano()}}
	}
	if names := j.TakeBack(j.AccidentBegan(time.Time{})); len(names) > 0 {
		t.Errorf("without a loss, %q come back", names)
	}
	if names := j.TakeBack(j.AccidentBegan(lost)); len(names) != 4 || j.Has("on purpose") {
		t.Errorf("%q come back", names)
	}
}

func FuzzReturn(f *testing.F) {
	f.Add(`{"version":1,"files":[{"name":"YQ==","version":{"kind":"file","size":1,"parts":[{"object":"AAAA","size":1}]}}]}`)
	f.Add(`{"version":1,"files":[{"name":"Li4veA==","version":{"kind":"file"}}]}`)
	f.Fuzz(func(t *testing.T, list string) {
		returned, _ := decodeReturn(strings.NewReader(list))
		for _, v := range returned {
			if v.Kind != Orphan && !filepath.IsLocal(v.Name) {
				t.Errorf("accepted %q", v.Name)
			}
		}
	})
}
