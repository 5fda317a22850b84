package sqlite

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// unsealJSON returns whether each file was sealed, by its path.
func (h *host) unsealJSON(path string) map[string]bool {
	h.Helper()
	var result struct {
		Files []struct {
			Path      string `json:"path"`
			WasSealed bool   `json:"was_sealed"`
		} `json:"files"`
	}
	h.check(json.Unmarshal(h.run(0, "", "unseal", path, "--json"), &result))
	sealed := map[string]bool{}
	for _, f := range result.Files {
		sealed[f.Path] = f.WasSealed
	}
	return sealed
}

func TestUnsealCopiesOfAStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate().healthy()
	b := s.host().follow().healthy()
	operator := s.host()
	operator.env = []string{"PATH=/nonexistent"} // it needs no Litestream

	copied, backup, vacuumed := s.host(), s.host(), s.host()
	s.copyFiles(b.db, copied.db)
	s.check(b.sqlite3(".backup '" + backup.db + "'").Run())
	for _, h := range []*host{copied, backup} {
		h.refusesWrites()
		operator.run(0, "Unsealed "+h.db+".", "unseal", h.db)
		operator.run(0, "is not sealed", "unseal", h.db)
		h.insert("own").has("a own ")
	}
	s.check(b.sqlite3("VACUUM INTO '" + vacuumed.db + "'").Run())
	vacuumed.insert("own").has("a own ")

	operator.run(4, "", "unseal", b.db)
	operator.run(0, "is not sealed", "unseal", a.db)
	a.insert("b")
	b.refusesWrites().receives("b")

	b.stop() // as for uninstalling
	b.refusesWrites()
	for _, want := range []bool{true, false} {
		got := operator.unsealJSON(b.db)
		sealed, listed := got[b.db]
		if len(got) != 1 || !listed || sealed != want {
			t.Errorf("got %v, want was_sealed %t", got, want)
		}
	}
	b.insert("own").has("a b own ")
}

func TestUnsealADirectory(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...)
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	f.check(os.Mkdir(a.beside("tenants").db, 0o700))
	a.beside("tenants/one.db").insert("x")
	b.beside("tenants/one.db").receives("x")
	names := []string{"app.db", "cache.db", "tenants/one.db"}

	b.run(4, "", "unseal", f.path(b))
	for _, name := range names {
		b.run(4, "", "unseal", b.beside(name).db)
		b.beside(name).refusesWrites()
	}

	f.ready()
	a.stop()
	f.primary(a)
	b.run(0, "is not sealed", "unseal", f.path(b))
	notes := a.beside("notes.txt").db
	f.check(os.WriteFile(notes, []byte(strings.Repeat("\x03", 200)), 0o600))
	a.beside("cache.db").refusesWrites().unseal()
	a.refusesWrites()
	sealed := a.unsealJSON(f.path(a))
	for _, name := range names {
		file := a.beside(name)
		if sealed[file.db] != (name != "cache.db") {
			t.Errorf("%s is wrong in %v", name, sealed)
		}
		file.insert("own")
	}
	a.run(0, "is not sealed", "unseal", f.path(a))
	text, err := os.ReadFile(notes)
	if err != nil || strings.Trim(string(text), "\x03") != "" {
		t.Errorf("a file that is no database was changed: %v", err)
	}
}

// The application's user must be able to write afterwards, so root may leave no file of its own.
func TestUnsealAsRoot(t *testing.T) {
	testenv.SkipUnlessLong(t)
	requireRoot(t)
	s := onDirectory(t)
	s.host().insert("a").once(0, "")
	b, copied := s.host().follow(), s.host()
	b.receives("a")
	s.copyFiles(b.db, copied.db)
	copied.openPathToAll()
	s.check(os.Chown(filepath.Dir(copied.db), nobody, nobody))
	s.check(os.Chown(copied.db, nobody, nobody))
	copied.unseal()
	out, err := asNobody(copied.sqlite3("INSERT INTO t (value) VALUES ('own')")).CombinedOutput()
	if err != nil {
		t.Fatalf("the owner cannot write: %v: %s", err, out)
	}
	copied.has("a own ")
}

func TestUnsealBadInput(t *testing.T) {
	a := onDirectory(t).host()
	a.run(1, "", "unseal")
	a.run(1, a.db, "unseal", a.db)
	a.run(1, "", "unseal", "s3://bucket/app")
	if present(a.db) {
		t.Fatal("a database was created")
	}
	for _, text := range []string{"x", strings.Repeat("\x03", 5000)} {
		a.check(os.WriteFile(a.db, []byte(text), 0o600))
		a.run(1, "not a SQLite database", "unseal", a.db)
		got, _ := os.ReadFile(a.db)
		if string(got) != text {
			t.Fatal("the file was changed")
		}
	}
	pipe := a.beside("pipe").db
	a.check(syscall.Mkfifo(pipe, 0o600))
	a.run(1, "", "unseal", pipe)
}
