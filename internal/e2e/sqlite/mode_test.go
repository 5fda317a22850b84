package sqlite

import (
	"io/fs"
	"os"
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
