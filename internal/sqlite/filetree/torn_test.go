package filetree

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// beginFile writes the beginning of a file before the watcher can look.
func (s *site) beginFile(name, contents string) (f *os.File) {
	var err error
	s.tracker.update(func() {
		if f, err = os.Create(filepath.Join(s.Root, name)); err == nil {
			_, err = f.WriteString(contents)
		}
	})
	s.check(err)
	return f
}

// The time stays the same during one write, and on many kernels for some milliseconds.
func TestFileThatIsClosedDuringTheReadIsTorn(t *testing.T) {
	s := newSite(t)
	s.write(s.Root, "overwritten", "old")
	s.save()
	for _, name := range []string{"new", "overwritten"} {
		f := s.beginFile(name, "first ")
		v, opened, err := s.tracker.open(name)
		s.check(err)
		_, err = f.WriteString("last")
		s.check(errors.Join(err, os.Chtimes(f.Name(), time.Time{}, time.Unix(0, v.ModTime)), f.Close()))
		s.tracker.update(s.tracker.catchUp)
		if !s.tracker.isTorn(v, opened, false) {
			t.Errorf("%d bytes of %s count as the file", v.Size, name)
		}
		s.check(opened.Close())
		s.has(s.mirror(t.TempDir()).Root, name, "first last")
	}
}

// A write raises the size as it goes, and has its event only at the end.
func TestFileIsNotStoredDuringItsFirstWrite(t *testing.T) {
	s, contents := newSite(t), make([]byte, 32<<20)
	path, written := filepath.Join(s.Root, "video"), make(chan error, 1)
	s.tracker.update(func() {
		go func() { written <- os.WriteFile(path, contents, 0o644) }()
		for len(written) == 0 {
			if info, err := os.Stat(path); err == nil && info.Size() > 0 {
				break
			}
		}
		s.tracker.catchUp()
	})
	v, opened, err := s.tracker.open("video")
	s.check(err)
	if v.Size < int64(len(contents)) && !s.tracker.isTorn(v, opened, false) {
		t.Errorf("%d of %d bytes count as the file", v.Size, len(contents))
	}
	s.check(errors.Join(<-written, opened.Close()))
	if versions := s.save()["video"]; len(versions) != 1 || versions[0].Size != int64(len(contents)) {
		t.Errorf("the versions are %+v", versions)
	}
}

func TestLinkToAnOpenFileIsStored(t *testing.T) {
	s := newSite(t)
	f := s.beginFile("temporary", "whole")
	defer f.Close()
	s.check(os.Link(f.Name(), filepath.Join(s.Root, "final")))
	s.has(s.mirror(t.TempDir()).Root, "final", "whole")
}
