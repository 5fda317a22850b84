package basebackup

import (
	"cmp"
	"hash/crc32"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
)

// store turns the pieces of a data directory into the objects of a backup.
type store struct {
	upload   func(name string) (*archive.Upload, error)
	listing  *datafiles.Listing
	parent   *pagelist.Table // nil for a full backup
	partSize int64
	zeroed   func(file string, block int64) // may be nil

	hashes, outline *hashList
	part            *part
	parts           []archive.Part
	tars            map[uint32]int // of each tablespace so far
	manifest        []manifestEntry
	unchanged       func(hash []byte) (bool, error) // for the pages of the current file

	finishing errgroup.Group // the uploads that have all their data
	mu        sync.Mutex
	finished  map[string]archive.File
	failure   error // of those uploads
}

// part is an upload with whole files. A restore reads the parts in parallel.
type part struct {
	*archive.Upload
	container
	tablespace uint32
	size       int64
}

// hashList is an upload of page hashes.
type hashList struct {
	upload *archive.Upload
	*pagelist.Writer
}

func (s *store) open() (err error) {
	s.tars, s.finished = map[uint32]int{}, map[string]archive.File{}
	s.finishing.SetLimit(1) // each may hold several parts of a multipart upload
	if s.hashes, err = s.openList(archive.HashesName); err != nil {
		return err
	}
	s.outline, err = s.openList(archive.OutlineName)
	return err
}

func (s *store) openList(name string) (*hashList, error) {
	u, err := s.upload(name)
	if err != nil {
		return nil, err
	}
	return &hashList{u, pagelist.NewWriter(u, pagelist.Hashes)}, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// add takes the next piece, and stores those of its pages that the parent lacks.
func (s *store) add(p datafiles.Piece) error {
	if len(s.manifest) == 0 || s.manifest[len(s.manifest)-1].file != p.File {
		if err := s.begin(p.File); err != nil {
			return err
		}
	}
	entry := &s.manifest[len(s.manifest)-1]
	entry.crc, entry.read = crc32.Update(entry.crc, castagnoli, p.Data), entry.read+int64(len(p.Data))
	for i := range p.Pages() {
		if err := s.addPage(p.File, p.First+int64(i), p.Page(i), p.Hash(i)); err != nil {
			return err
		}
	}
	return nil
}

func (s *store) begin(f *datafiles.File) error {
	if s.part == nil || s.part.tablespace != f.Tablespace || s.isFull(f) {
		if err := s.nextPart(f.Tablespace); err != nil {
			return err
		}
	}
	s.parts[len(s.parts)-1].Entries++
	s.manifest = append(s.manifest, manifestEntry{file: f})
	s.hashes.Begin(f.Entry)
	s.outline.Begin(f.Entry)
	s.unchanged = func([]byte) (bool, error) { return false, nil }
	if s.parent != nil {
		s.unchanged = s.parent.Compare(f.Path)
	}
	return s.part.begin(f)
}

// isFull reports whether the next file belongs in a new part. An increment stores little of most files.
func (s *store) isFull(next *datafiles.File) bool {
	if s.parent != nil {
		return s.part.size >= s.partSize
	}
	return s.part.size > 0 && s.part.size+next.Size > s.partSize
}

func (s *store) addPage(f *datafiles.File, n int64, page, hash []byte) error {
	if !followsWAL(f) {
		if err := s.outline.Page(n, hash); err != nil {
			return err
		}
	}
	if same, err := s.unchanged(hash); same || err != nil {
		return err
	}
	if s.zeroed != nil && datafiles.IsZero(page) {
		s.zeroed(f.InDataDir(), n)
	}
	if err := s.hashes.Page(n, hash); err != nil {
		return err
	}
	s.part.size += int64(len(page))
	return s.part.page(n, page)
}

// nextPart lets the current part finish in the background.
func (s *store) nextPart(tablespace uint32) error {
	if last := s.part; last != nil {
		s.part = nil
		s.finishing.Go(func() error { return s.finish(last.Upload, last.end()) })
	}
	s.mu.Lock()
	failure := s.failure
	s.mu.Unlock()
	if failure != nil {
		return failure
	}
	name := archive.TarName(tablespace, s.tars[tablespace])
	if s.parent != nil {
		name = archive.PagesName(len(s.parts))
	}
	u, err := s.upload(name)
	if err != nil {
		return err
	}
	s.part = &part{Upload: u, tablespace: tablespace}
	if s.parent != nil {
		s.part.container = pageContainer{pagelist.NewWriter(u, pagelist.Contents)}
	} else {
		s.part.container = newTarContainer(u, s.listing, s.tars[tablespace] == 0)
	}
	s.tars[tablespace]++
	s.parts = append(s.parts, archive.Part{Key: u.Key()})
	return nil
}

func (s *store) finish(u *archive.Upload, failure error) error {
	f, err := u.Finish(failure)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finished[f.Key] = f
	if s.failure == nil {
		s.failure = err
	}
	return err
}

// close waits for all uploads, and returns the parts and what describes their hashes. If failure is
// set, it gives them up.
func (s *store) close(failure error) (files []archive.File, hashes archive.PageHashes, err error) {
	var g errgroup.Group
	finish := func(u *archive.Upload, end func() error) {
		g.Go(func() error {
			if failure != nil {
				return s.finish(u, failure)
			}
			return s.finish(u, end())
		})
	}
	if s.part != nil {
		finish(s.part.Upload, s.part.end)
	}
	for _, list := range []*hashList{s.hashes, s.outline} {
		if list != nil {
			finish(list.upload, list.Close)
		}
	}
	g.Go(s.finishing.Wait)
	if err := g.Wait(); failure != nil || err != nil {
		return nil, hashes, cmp.Or(failure, err)
	}
	for _, p := range s.parts {
		files = append(files, s.finished[p.Key])
	}
	return files, archive.PageHashes{Hashes: s.finished[s.hashes.upload.Key()], Outline: s.finished[s.outline.upload.Key()], Parts: s.parts}, nil
}
