package sqlite

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const nobody = 65534 // a user and a group

func requireRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipMissing(t, "root", "acting as another user needs it")
	}
}

func asNobody(cmd *exec.Cmd) *exec.Cmd {
	cmd.Env = []string{"HOME=/nonexistent"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	return cmd
}

// openPathToAll lets every user enter the test's directories above the database.
func (h *host) openPathToAll() {
	top := filepath.Dir(h.TempDir())
	for dir := filepath.Dir(h.db); strings.HasPrefix(dir, top); dir = filepath.Dir(dir) {
		h.check(os.Chmod(dir, 0o755))
	}
}

// hasStandbyFiles requires a sealed header, and an empty -wal and a -shm with the database's mode and group.
func (h *host) hasStandbyFiles() {
	h.Helper()
	// Closing the file in this process would release the locks of its connections.
	header, err := exec.CommandContext(h.Context(), "head", "-c", "20", h.db).Output()
	h.check(err)
	if string(header[18:]) != "\xff\x02" {
		h.Errorf("the write and read versions are %v", header[18:])
	}
	db, err := os.Stat(h.db)
	h.check(err)
	group := func(info os.FileInfo) uint32 { return info.Sys().(*syscall.Stat_t).Gid }
	for _, suffix := range []string{"-wal", "-shm"} {
		info, err := os.Stat(h.db + suffix)
		h.check(err)
		if info.Mode() != db.Mode() || group(info) != group(db) {
			h.Errorf("%s has mode %s and group %d, and the database %s and %d", suffix, info.Mode(), group(info), db.Mode(), group(db))
		}
		if suffix == "-wal" && info.Size() > 0 {
			h.Errorf("the WAL has %d bytes", info.Size())
		}
	}
}

func TestStandbyKeepsItsJournalMode(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate().healthy()
	b := s.host().follow().healthy()
	b.hasStandbyFiles()
	for _, mode := range []string{"DELETE", "TRUNCATE", "OFF"} {
		out, err := b.sqlite3("PRAGMA journal_mode=" + mode).CombinedOutput()
		if err == nil {
			t.Errorf("journal_mode=%s gave %q", mode, out)
		}
	}
	s.check(b.sqlite3("PRAGMA journal_mode=WAL; SELECT count(*) FROM t").Run())
	b.hasStandbyFiles() // the last connection to a file would delete its journals
	a.insert("b")
	b.receives("b")
	b.hasStandbyFiles()
	b.keepsNothing()
}

// The reader may write neither to the files nor to their directory.
func TestReaderWithoutWriteAccess(t *testing.T) {
	testenv.SkipUnlessLong(t)
	requireRoot(t)
	withEachFleet(t, func(f *fleet) {
		f.command = func(*host) string { return "exec sleep 1000" }
		a, b := f.add().insert("a").ballast(2), f.add()
		f.launch(a).healthy()
		f.launch(b).receives("a")
		b.stop()
		b.openPathToAll()
		f.check(os.Chown(b.db, 0, nobody))
		f.check(os.Chmod(b.db, 0o640))
		f.launch(b).healthy().hasStandbyFiles()

		reader, want := f.startShell(asNobody(b.sqlite3()), ".print end"), "a"
		readsNext := func(value string) {
			f.Helper()
			b.shellAnswers(reader, selectRows, want)
			f.primary(nil).exec("CREATE TABLE " + value + " (x)").insert(value)
			b.receives(value)
			want += " " + value
			b.shellAnswers(reader, selectRows, want)
			out, _ := asNobody(b.sqlite3(selectRows)).CombinedOutput()
			if strings.TrimSpace(string(out)) != want {
				f.Fatalf("a new connection reads %q, want %q", out, want)
			}
		}
		readsNext("b")
		b.refusesWrites()
		readsNext("c")
		for i, h := range []*host{b, a, b} { // the reader's host is restarted, promoted, and replaced
			f.ready()
			h.stop()
			b.shellAnswers(reader, selectRows, want)
			f.primary(h)
			f.launch(h).healthy()
			readsNext(string(rune('d' + i)))
		}
		b.hasStandbyFiles()
	})
}
