package filetree

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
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

// requirePartial fails if a cut, and a transfer that ends after meanwhile, would take an open file for a whole one.
func (s *site) requirePartial(name string, meanwhile func()) {
	s.Helper()
	var c change
	s.tracker.update(func() {
		s.tracker.catchUp()
		c.last = s.tracker.events
	})
	it := s.tracker.uploads.capture(name, c)
	defer s.tracker.uploads.free(it)
	meanwhile()
	if it.state == queued {
		s.Errorf("%d bytes of %s count as the file", it.Size, name)
	}
}

func TestFileThatIsOverwrittenDuringItsTransferIsTorn(t *testing.T) {
	s := newSite(t)
	s.write(s.Root, "file", strings.Repeat("1", 2*smallFile))
	s.save()
	var c change
	s.tracker.update(func() { c.last = s.tracker.events })
	it := s.tracker.uploads.capture("file", c)
	defer s.tracker.uploads.free(it)
	s.check(s.tracker.requireStill(it, it.file))
	s.write(s.Root, "file", strings.Repeat("2", 2*smallFile))
	s.check(os.Chtimes(filepath.Join(s.Root, "file"), time.Time{}, time.Unix(0, it.ModTime)))
	if err := s.tracker.requireStill(it, it.file); !errors.Is(err, errChanged) {
		t.Errorf("the file holds still: %v", err)
	}
}

// The time stays the same during one write, and on many kernels for some milliseconds.
func TestFileThatIsClosedDuringTheReadIsTorn(t *testing.T) {
	s := newSite(t)
	s.write(s.Root, "overwritten", "old")
	s.save()
	for _, name := range []string{"new", "overwritten"} {
		f := s.beginFile(name, "first ")
		s.requirePartial(name, func() {
			info, err := f.Stat()
			s.check(err)
			_, err = f.WriteAt([]byte("FIRST last"), 0)
			s.check(errors.Join(err, os.Chtimes(f.Name(), time.Time{}, info.ModTime()), f.Close()))
		})
		s.has(s.mirror(t.TempDir()).Root, name, "FIRST last")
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
	s.check(<-written)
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
