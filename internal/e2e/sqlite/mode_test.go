package sqlite

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func (h *host) hasMode(want fs.FileMode) bool {
	info, err := os.Stat(h.db)
	return err == nil && info.Mode() == want
}

func TestCopiesGetTheModeOfThePrimary(t *testing.T) {
	s := onDirectory(t)
	a, b := s.host().insert("a"), s.host()
	s.check(os.Chmod(a.db, 0o600))
	a.replicate().healthy()
	b.follow().receives("a")
	if !b.hasMode(0o600) || !s.restored().hasMode(0o600) {
		t.Error("a copy of a private database is readable by others")
	}
	b.hasStandbyFiles()
	s.check(os.Chmod(a.db, 0o664))
	s.await("a restore with the new mode", func() bool { return s.restored().hasMode(0o664) })
}

// The application drops root's privileges, as gunicorn --user does.
func TestRootGivesCopiesToTheOwnerOfTheirDirectory(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("it needs root")
	}
	const user = 4242
	s := onDirectory(t)
	a, b := s.host().insert("a"), s.host()
	s.check(os.Chown(filepath.Dir(b.db), user, user))
	a.replicate().healthy()
	b.follow().healthy()
	for _, suffix := range []string{"", "-wal", "-shm"} {
		info, err := os.Stat(b.db + suffix)
		s.check(err)
		if owner := info.Sys().(*syscall.Stat_t); owner.Uid != user || owner.Gid != user {
			t.Errorf("app.db%s belongs to %d:%d", suffix, owner.Uid, owner.Gid)
		}
	}
}
