package linkset

import (
	"archive/tar"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// A Set is being read on a standby.
type Set struct {
	Manifest
	stream  *zstd.Decoder
	archive *tar.Reader
}

// Open reads the manifest. The caller closes the set.
func Open(r io.Reader) (*Set, error) {
	z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(64<<20))
	if err != nil {
		return nil, err
	}
	s := &Set{stream: z, archive: tar.NewReader(z)}
	if _, err = s.archive.Next(); err == nil {
		err = json.NewDecoder(s.archive).Decode(&s.Manifest)
	}
	if err == nil && s.Format != format {
		err = fmt.Errorf("unknown format %d", s.Format)
	}
	if err != nil {
		z.Close()
		return nil, fmt.Errorf("read the primary's list of files: %w", err)
	}
	return s, nil
}

// Close releases the set's memory.
func (s *Set) Close() { s.stream.Close() }

// Target is where a standby builds its new data directory.
type Target struct {
	Old      string // its stopped data directory
	OldMajor int
	New      string // empty
	// Elsewhere has the empty directories that take pg_wal or a tablespace, as in "pg_tblspc/16384".
	Elsewhere map[string]string
}

// Build fills and flushes t.New. It only reads t.Old, which stays usable until a server replays WAL in t.New.
func (s *Set) Build(t Target) error {
	links, err := s.findOwnFiles(t)
	if err != nil {
		return err
	}
	var flushes errgroup.Group
	flushes.SetLimit(32) // a file system commits concurrent flushes together
	dirs, err := s.extract(t, &flushes)
	for _, l := range links {
		if err == nil {
			err = os.Link(filepath.Join(t.Old, l.from), filepath.Join(t.New, l.to))
		}
	}
	if err == nil {
		for _, dir := range append(dirs, t.New) {
			flushes.Go(func() error { return atomicfile.SyncDir(dir) })
		}
	}
	return cmp.Or(err, flushes.Wait())
}

type link struct{ from, to string }

// findOwnFiles compares the standby's relations with the primary's. A standby keeps its own free
// space and visibility maps, which fit its pages as the primary's might not.
func (s *Set) findOwnFiles(t Target) (links []link, err error) {
	own, err := listRelations(t.Old, t.OldMajor)
	if err != nil {
		return nil, err
	}
	for _, r := range s.Relations {
		files := own[r.Old]
		if !relationFile.MatchString(r.New) || !filepath.IsLocal(r.New) {
			return nil, fmt.Errorf("%q is not the path of a relation", r.New)
		}
		if !slices.ContainsFunc(files, func(f file) bool { return f.suffix == "" }) {
			return nil, fmt.Errorf("%s is missing here", r.Old)
		}
		used, err := usedSizes(filepath.Join(t.Old, r.Old), files)
		if err != nil {
			return nil, err
		}
		if !slices.Equal(used, r.Used) {
			return nil, fmt.Errorf("%s has another size here than on the primary", r.Old)
		}
		for _, f := range files {
			if f.fork == "_init" { // a start would delete the other forks
				return nil, fmt.Errorf("%s is unlogged here, but not on the primary", r.Old)
			}
			links = append(links, link{r.Old + f.suffix, r.New + f.suffix})
		}
	}
	return links, nil
}

// extract returns the directories that it has made.
func (s *Set) extract(t Target, flushes *errgroup.Group) (dirs []string, err error) {
	for {
		h, err := s.archive.Next()
		if errors.Is(err, io.EOF) {
			_, err = io.Copy(io.Discard, s.stream) // the checksum is at the end
			return dirs, err
		} else if err != nil {
			return nil, err
		}
		switch path := filepath.Join(t.New, h.Name); {
		case !filepath.IsLocal(h.Name):
			err = fmt.Errorf("%q is not in the data directory", h.Name)
		case h.Typeflag != tar.TypeDir:
			err = extractFile(path, s.archive, flushes)
		case t.Elsewhere[h.Name] != "":
			dirs, err = append(dirs, path, filepath.Dir(t.Elsewhere[h.Name])), os.Symlink(t.Elsewhere[h.Name], path)
		default:
			dirs, err = append(dirs, path), os.Mkdir(path, 0o700)
		}
		if err != nil {
			return nil, err
		}
	}
}

func extractFile(path string, from io.Reader, flushes *errgroup.Group) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if _, err := io.Copy(f, from); err != nil {
		return cmp.Or(err, f.Close())
	}
	flushes.Go(func() error { return cmp.Or(f.Sync(), f.Close()) })
	return nil
}

// Slot retains the new version's WAL from its beginning, for standbys that link later.
const Slot = "holdfast_upgrade"

// StoppedAt describes a data directory by its pg_control. clean is the state after a shutdown in its role.
func StoppedAt(c wal.Control, clean wal.State) change.Stopped {
	return change.Stopped{System: c.System, Clean: c.State == clean, Checkpoint: c.Checkpoint, Timeline: c.Timeline, End: c.MinRecovery, Checksums: c.Checksums}
}
