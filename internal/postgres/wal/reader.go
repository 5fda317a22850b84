package wal

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// How much of a segment is read at once: at first little, since most looks begin
// near the end.
const (
	firstChunk = 4 * PageSize
	nextChunks = 32 * PageSize
)

// errNoSegment: there is no file for a position, on any timeline of the path.
var errNoSegment = errors.New("segment is missing")

// reader reads WAL along one history, from the files as they are now. Who writes
// to them meanwhile is noticed by what a record says of itself.
type reader struct {
	dir     string
	size    uint64 // of a segment
	magic   uint16
	system  uint64
	path    []cluster.Branch
	have    map[Segment]bool
	chunk   []byte
	chunkAt cluster.LSN
	held    int // bytes of chunk that are there
	file    *os.File
	seg     Segment
	used    map[Segment]bool
	records assembler
}

func (r *reader) close() {
	if r.file != nil {
		r.file.Close()
		r.file = nil
	}
}

// segment is the file that Postgres would take for a position: the newest
// timeline of the path that had begun by the end of that segment.
func (r *reader) segment(at cluster.LSN) (Segment, bool) {
	n := uint64(at) / r.size
	for _, step := range slices.Backward(r.path) {
		if uint64(step.Fork)/r.size > n {
			continue
		}
		if s := NthSegment(step.Timeline, n, r.size); r.have[s] {
			return s, true
		}
	}
	return Segment{}, false
}

// block returns the page at addr (a multiple of PageSize), which is valid until
// the next call, and its header. A page that was written for another position,
// cluster or history is an error.
func (r *reader) block(addr cluster.LSN) ([]byte, page, error) {
	if r.held == 0 || addr < r.chunkAt || uint64(addr-r.chunkAt)+PageSize > uint64(r.held) {
		if err := r.load(addr); err != nil {
			return nil, page{}, err
		}
	}
	b := r.chunk[addr-r.chunkAt:][:PageSize]
	p := parsePage(b)
	switch err := p.check(LSN(addr), r.magic, LSN(r.size)); {
	case err != nil:
		return nil, p, err
	case p.isLong() && p.system != r.system:
		return nil, p, fmt.Errorf("page at %s belongs to another cluster", Text(addr))
	case !r.onPath(p.timeline):
		return nil, p, fmt.Errorf("page at %s has unexpected timeline %d", Text(addr), p.timeline)
	}
	return b, p, nil
}

func (r *reader) onPath(t cluster.Timeline) bool {
	for _, b := range r.path {
		if b.Timeline == t {
			return t <= r.seg.Timeline
		}
	}
	return false
}

func (r *reader) load(addr cluster.LSN) error {
	s, ok := r.segment(addr)
	if !ok {
		return fmt.Errorf("%s: %w", Text(addr), errNoSegment)
	}
	if r.file == nil || r.seg != s {
		r.close()
		f, err := os.Open(filepath.Join(r.dir, s.Name()))
		if err != nil {
			return err
		}
		r.file, r.seg, r.used[s] = f, s, true
	}
	switch len(r.chunk) {
	case 0:
		r.chunk = make([]byte, firstChunk)
	case firstChunk:
		r.chunk = make([]byte, nextChunks)
	}
	off := uint64(addr) % r.size
	n, err := r.file.ReadAt(r.chunk[:min(uint64(len(r.chunk)), r.size-off)], int64(off))
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read WAL: %w", err)
	}
	r.chunkAt, r.held = addr, n
	if n < PageSize {
		r.held = 0
		return fmt.Errorf("%s: unexpected end of file", Text(addr))
	}
	return nil
}

// record is one whole record with a right checksum.
type record struct {
	start, end cluster.LSN // end is where the next one may begin
	prev       cluster.LSN
}

// bad says why there is no whole record at a position.
type bad struct {
	at    cluster.LSN
	why   error
	until cluster.LSN // it says itself that it ends here; 0: it does not say
	// overwritten is the page at which a restarted server gave up a record that it
	// had not finished, and went on; 0: none.
	overwritten cluster.LSN
}

func (b *bad) Error() string { return b.why.Error() }
func (b *bad) Unwrap() error { return b.why }

// record reads the record that begins at position at, where the one before ended.
// prev is where that one began; 0: unknown. Its error is always a *bad.
func (r *reader) record(at, prev cluster.LSN) (record, error) {
	base := at &^ (PageSize - 1)
	b, p, err := r.block(base)
	if err != nil {
		return record{}, &bad{at: at, why: err}
	}
	a := &r.records
	a.prev, a.read = LSN(prev), 0
	off := int(at - base)
	switch {
	case off == 0:
		if _, err := a.enter(&p); err != nil {
			return record{}, &bad{at: at, why: err}
		}
		off = p.size()
	case off < p.size() || off&7 != 0:
		return record{}, &bad{at: at, why: fmt.Errorf("invalid record offset at %s", Text(at))}
	}
	for {
		pos := LSN(base) + LSN(off)
		n, err := a.add(pos, b[off:])
		switch {
		case err != nil && a.total == 0:
			return record{}, &bad{at: at, why: err}
		case err != nil:
			return record{}, r.failure(err)
		case a.read == 0:
			end := a.record(pos+LSN(n), r.magic).Next(LSN(r.size))
			return record{cluster.LSN(a.start), cluster.LSN(end), cluster.LSN(a.prevLink())}, nil
		}
		base += PageSize
		if b, p, err = r.block(base); err != nil {
			return record{}, r.failure(fmt.Errorf("record at %s is incomplete: %w", a.start, err))
		}
		switch abandoned, err := a.enter(&p); {
		case err != nil:
			return record{}, r.failure(err)
		case abandoned:
			fail := r.failure(fmt.Errorf("record at %s was aborted", a.start))
			fail.overwritten = base
			return record{}, fail
		}
		off = p.size()
	}
}

// failure describes the current record, which has a valid length but cannot be read.
func (r *reader) failure(why error) *bad {
	a := &r.records
	b := &bad{at: cluster.LSN(a.start), why: why}
	if a.headerOK {
		b.until = cluster.LSN(advance(a.start, align(uint64(a.total)), LSN(r.size)))
	}
	return b
}

// before finds a place before at where a record begins, by the headers of pages
// alone; least, where one begins, if none is found above it.
func (r *reader) before(at, least cluster.LSN) cluster.LSN {
	for base := (at - 1) &^ (PageSize - 1); base > least; base -= PageSize {
		_, p, err := r.block(base)
		if err != nil {
			return least // the rest of a segment may have been left out
		}
		if first := p.first(); first < PageSize && base+cluster.LSN(first) < at {
			return max(least, base+cluster.LSN(first))
		}
	}
	return least
}
