package sqlite

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// uploadOf returns the path and the contents of the file that a row refers to.
func uploadOf(value string) (name string, contents []byte) {
	_, number, _ := strings.Cut(value, "/")
	n, _ := strconv.Atoi(number)
	return filepath.Join("uploads", fmt.Sprint(n%50), value), bytes.Repeat([]byte(value), 1+n%7*5000)
}

// runUploads is an application that stores a file for each row, in the ways that real ones do, and keeps a log.
// With "after", it writes the file after the commit, as Active Storage does.
func runUploads(order, path string) error {
	dir := filepath.Dir(path)
	times, _ := os.OpenFile(os.Getenv("COMMIT_LOG"), os.O_APPEND|os.O_WRONLY, 0)
	db, _ := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(20000)")
	for i := range 100000 {
		value := fmt.Sprintf("%d/%d", os.Getpid(), i)
		name, contents := uploadOf(value)
		steps := []func() error{
			func() error { return storeUpload(filepath.Join(dir, name), contents, i) },
			func() error { return appendLine(filepath.Join(dir, "requests.log"), value) },
			func() error {
				_, err := db.ExecContext(context.Background(), schema+"INSERT INTO t (value) VALUES (?)", value)
				return err
			},
		}
		if order == "after" {
			steps[0], steps[2] = steps[2], steps[0]
		}
		for _, step := range steps {
			if err := step(); err != nil {
				return err
			}
		}
		logCommit(times, value, nil)
		time.Sleep(100 * time.Millisecond)
	}
	return nil
}

func storeUpload(path string, contents []byte, way int) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	place := []func(from, to string) error{nil, os.Rename, os.Link}[way%3]
	if place == nil {
		return os.WriteFile(path, contents, 0o644)
	}
	defer func() { _ = os.Remove(path + ".part") }()
	if err := os.WriteFile(path+".part", contents, 0o644); err != nil {
		return err
	}
	return place(path+".part", path)
}

func appendLine(path, line string) error {
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = fmt.Fprintln(f, line)
	return err
}

// withUploads returns a fleet whose application is runUploads.
func (s *site) withUploads(order string) *fleet {
	f := s.fleet("app.db", "unused.db")
	f.command = func(h *host) string { return fmt.Sprintf("'%s' uploads %s '%s'", f.self, order, h.db) }
	return f
}

// lacksUploads returns the rows whose file is missing or differs.
func (h *host) lacksUploads(rows []string) (lacking []string) {
	for _, value := range rows {
		name, want := uploadOf(value)
		if got, _ := os.ReadFile(h.beside(name).db); !bytes.Equal(got, want) {
			lacking = append(lacking, value)
		}
	}
	return lacking
}

func (h *host) hasEveryUpload() {
	h.Helper()
	rows := strings.Fields(h.rows())
	if lacking := h.lacksUploads(rows); len(lacking) > 0 {
		h.Fatalf("%d of %d rows lack their file, first %s", len(lacking), len(rows), lacking[0])
	}
}

func (h *host) put(name, contents string) {
	h.Helper()
	h.check(os.MkdirAll(filepath.Dir(h.beside(name).db), 0o755))
	h.check(os.WriteFile(h.beside(name).db, []byte(contents), 0o644))
}

func (h *host) contentsOf(name string) string {
	contents, _ := os.ReadFile(h.beside(name).db)
	return string(contents)
}

// otherFiles describes everything in the host's directory but app.db and holdfast's state.
func (h *host) otherFiles() map[string]string {
	root, found := filepath.Dir(h.db), map[string]string{}
	_ = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error { // a file that vanishes shows as a difference
		name, _ := filepath.Rel(root, path)
		if name == ".holdfast" {
			return fs.SkipDir
		}
		if info, err := os.Lstat(path); err == nil && name != "." && !strings.HasPrefix(name, "app.db") {
			target, _ := os.Readlink(path)
			found[name] = info.Mode().String() + target
			if info.Mode().IsRegular() {
				found[name] += fmt.Sprint(info.ModTime().UnixNano(), h.contentsOf(name))
			}
		}
		return nil
	})
	return found
}

func (h *host) mirrors(want map[string]string) {
	h.Helper()
	defer func() {
		if h.Failed() {
			h.Logf("has %.80q, want %.80q", h.otherFiles(), want)
		}
	}()
	h.await("the same files", func() bool { return maps.Equal(h.otherFiles(), want) })
}

// The primary cannot reach the bucket in its last moments, so only the standby's log has the last files.
func TestUploadsSurviveAFailover(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).withUploads("before")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.disconnect()
	for range 10 {
		f.commit()
	}
	a.kill()
	acknowledged := f.commits()
	f.primary(a).hasEveryUpload()
	if lost := b.lacks(acknowledged); len(lost) > 0 {
		t.Fatalf("%d commits are missing", len(lost))
	}
	logged := setOf(b.contentsOf("requests.log"))
	for _, c := range acknowledged {
		if !logged[c.value] {
			t.Fatalf("the log lacks %s", c.value)
		}
	}
	f.restoredDirectory().hasEveryUpload()
	if !testenv.Long() {
		return
	}
	a.reconnect()
	f.launch(a)
	f.ready()
	a.run(0, "Nothing was lost", "promote", f.path(a), "--planned")
	a.hasEveryUpload()
	for range 2 {
		f.ready()
		old := f.primary(nil)
		old.kill()
		f.primary(old).hasEveryUpload()
		f.launch(old)
	}
}

func TestFilesFollowTheirDirectory(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, b := s.host().insert("a"), s.host()
	dir := func(h *host) string { return filepath.Dir(h.db) }
	a.put("old/one", "1")
	a.put("old/\xff 100%?.txt", "2")
	a.put(".hidden", "3")
	a.put("travel-journal", "4")
	a.put("empty", "")
	a.put("empty.db", "")
	a.put("travel.db-journal", "Day 1: we have arrived.")
	a.put("big", strings.Repeat("0123456789", 900_000))
	s.check(os.Chmod(a.beside("old/one").db, 0o400))
	s.check(os.Mkdir(a.beside("vacant").db, 0o750))
	s.check(os.Symlink("old/one", a.beside("link").db))
	first := a.otherFiles()
	a.put("cache/x", "excluded")
	a.put("old/debug.log", "excluded")
	a.start("replicate", dir(a), s.url, "--exclude", a.beside("cache").db, "--exclude", "*.{log,part}").healthy()
	b.start("follow", s.url, dir(b)).healthy().mirrors(first)
	a.run(0, "", "sync", dir(a))
	lastCommitBefore := time.Now()
	earlier := "--to-time=" + lastCommitBefore.Format(time.RFC3339Nano)

	s.check(os.RemoveAll(a.beside("cache").db))
	s.check(os.Remove(a.beside("old/debug.log").db))
	s.check(os.Rename(a.beside("old").db, a.beside("new").db))
	a.put("new/later", "5")
	a.put(".hidden", "6")
	s.check(os.Remove(a.beside("empty").db))
	a.put("empty/now a directory", "7")
	s.check(appendLine(a.beside("big").db, "more"))
	a.run(0, "", "sync", dir(a))
	s.restoredDirectory().mirrors(a.otherFiles())
	s.restoredDirectory(earlier).mirrors(first)
	var restored struct{ Time time.Time }
	s.check(json.Unmarshal(s.host().run(0, "", "restore", s.url, filepath.Join(t.TempDir(), "copy"), "--json"), &restored))
	if restored.Time.IsZero() || restored.Time.After(lastCommitBefore) {
		t.Errorf("restore calls the database as recent as %v, when only other files changed", restored.Time)
	}
	b.mirrors(a.otherFiles())
	if strings.Contains(b.output(), "WARN") {
		t.Error("the standby has warned")
	}
	a.run(1, "--exclude", "replicate", dir(a), s.url, "--exclude", "../x")
	a.run(1, "once for each pattern", "replicate", dir(a), s.url, "--exclude", ".env,*.log")
}

// Active Storage writes its file after the commit. A failover may then cost a file, but must name it.
func TestFailoverNamesTheFileThatItCosts(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).withUploads("after")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.disconnect()
	unfinished, err := os.Create(a.beside("unfinished").db)
	f.check(err)
	defer unfinished.Close()
	defer routine.Background(t.Context(), func(ctx context.Context) {
		routine.Every(ctx, 20*time.Millisecond, func() { _, _ = unfinished.Write(make([]byte, 4096)) })
	})()
	f.commit()
	f.commit()
	var answered []string
	for _, c := range f.commits() {
		answered = append(answered, c.value)
	}
	f.commit()
	a.kill()
	f.primary(a).logged(`a file is missing or out of date; the old primary has it" file=unfinished`)
	if lacking := b.lacksUploads(answered); len(lacking) > 0 || present(b.beside("unfinished").db) {
		t.Errorf("it lacks the files of %q, or has one that was open", lacking)
	}
}

// Under 1.0, each host has kept the uploads of its own time as the primary.
func TestUpgradeKeepsEveryHostsFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...)
	a, b := f.add(), f.add()
	a.put("uploads/a", "a")
	a.put("uploads/both", "a")
	b.put("uploads/b", "b")
	b.put("uploads/both", "b")
	f.launch(a).healthy()
	f.launch(b).logged("file is only on this host")
	f.ready()
	kept, _ := filepath.Glob(b.beside(".holdfast/kept/*/uploads/both").db)
	if len(kept) != 1 || !strings.Contains(b.output(), "differs from the replicated one, and is kept") {
		t.Fatalf("kept: %q", kept)
	}
	b.run(0, "Nothing was lost", "promote", f.path(b), "--planned")
	a.await("the other host's upload", func() bool { return present(a.beside("uploads/b").db) })
	if got := a.contentsOf("uploads/a") + a.contentsOf("uploads/b") + a.contentsOf("uploads/both"); got != "aba" {
		t.Errorf("the former primary has %q", got)
	}
}

func TestSingleFileSaysThatItsNeighboursStay(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, b := s.host().insert("a"), s.host()
	a.put("uploads/2027/a", "a")
	a.put("server.rb", "source code")
	a.replicate("--exec", "sleep 100").healthy()
	if out := a.run(0, "only the database", "status", s.url); strings.Contains(string(out), "Not replicated") {
		t.Errorf("status names files that were merely there:\n%s", out)
	}
	a.put("uploads/2027/b", "b")
	b.follow("--exec", "sleep 100").healthy()
	var status struct {
		DatabaseOnly bool     `json:"database_only"`
		Unreplicated []string `json:"unreplicated_files"`
	}
	for deadline := time.Now().Add(time.Minute); len(status.Unreplicated) == 0 && time.Now().Before(deadline); {
		s.check(json.Unmarshal(a.run(0, "", "status", s.url, "--json"), &status))
	}
	if !status.DatabaseOnly || strings.Join(status.Unreplicated, " ") != "uploads/" {
		t.Errorf("status says %+v", status)
	}
	a.run(0, "Not replicated  uploads/", "status", s.url)
	if out := b.run(0, "Files beside the database are not replicated", "promote", b.db, "--planned"); strings.Contains(string(out), "Nothing was lost") {
		t.Errorf("promote says:\n%s", out)
	}
	if n := strings.Count(a.output(), "only the database is replicated"); n != 1 {
		t.Errorf("the primary has said so %d times", n)
	}
}
