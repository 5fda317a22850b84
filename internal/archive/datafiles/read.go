package datafiles

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/sys/uncached"
)

const (
	pageSize = pagelist.PageSize

	chunkPages  = 128 // that one goroutine reads at a time
	chunkPieces = 512
	// readersPerJob keeps the disk busy with small files and scattered pages.
	readersPerJob = 4
)

// Piece is a run of a file's pages. It has none if it only announces the file.
type Piece struct {
	File   *File
	First  int64 // the number of its first page in the file
	Data   []byte
	Hashes []byte // of each page, if the reader has Hash set
}

// Pages counts the pages of p, of which the last may be short.
func (p Piece) Pages() int { return (len(p.Data) + pageSize - 1) / pageSize }

// Page returns the contents of the piece's ith page.
func (p Piece) Page(i int) []byte { return p.Data[i*pageSize : min((i+1)*pageSize, len(p.Data))] }

// Hash returns the hash of the piece's ith page.
func (p Piece) Hash(i int) []byte { return p.Hashes[i*pagelist.HashSize:][:pagelist.HashSize] }

// Reader reads files in parallel and past the page cache, and hands them on in order.
type Reader struct {
	Dir
	Jobs      int  // CPUs that check and hash pages
	Checksums bool // the pages of relations have them
	Hash      bool
	HashKey   []byte
	// Next returns the first page of a relation's file, from this one on, that must be read. If it is nil, all are.
	Next func(f *File, page int64) int64

	mu  sync.Mutex
	bad []BadPage
}

// chunk is the unit of work: pieces of one or more files that share a buffer.
type chunk struct {
	buf    []byte
	used   int // a multiple of the page size
	hashes []byte
	pieces []Piece
	ready  chan struct{}
}

// Read calls visit, on one goroutine, with at least one piece of each file that still exists. A
// piece is valid during the call.
//
// A relation's file keeps its listed size, and has zeros where it has shrunk since: replay repeats
// that change. No WAL covers the other files, so they get the size that they have when they are opened.
func (r *Reader) Read(ctx context.Context, files []*File, visit func(Piece) error) error {
	readers := min(readersPerJob*r.Jobs, len(files))
	g, ctx := errgroup.WithContext(ctx)
	p := &planner{Reader: r, ctx: ctx, spare: readers + 2}
	p.free, p.unread, p.ordered = make(chan *chunk, p.spare), make(chan *chunk, p.spare), make(chan *chunk, p.spare)
	g.Go(func() error {
		defer close(p.unread)
		defer close(p.ordered)
		return r.as(func() error { return p.plan(files) })
	})
	cpus := make(chan struct{}, r.Jobs)
	for range readers {
		g.Go(func() error { return r.as(func() error { return r.fill(ctx, p.unread, cpus) }) })
	}
	g.Go(func() error {
		for c := range p.ordered {
			select {
			case <-c.ready:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
			for _, piece := range c.pieces {
				if err := visit(piece); err != nil {
					return err
				}
			}
			p.free <- c
		}
		return nil
	})
	return g.Wait()
}

// fill reads, checks and hashes chunks until there are no more.
func (r *Reader) fill(ctx context.Context, unread <-chan *chunk, cpus chan struct{}) error {
	hasher := pagelist.NewHasher(r.HashKey)
	for c := range unread {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := r.readRelations(c.pieces); err != nil {
			return err
		}
		cpus <- struct{}{}
		err := r.examine(ctx, c, hasher)
		<-cpus
		if err != nil {
			return err
		}
		c.ready <- struct{}{}
	}
	return nil
}

func (r *Reader) readRelations(pieces []Piece) error {
	for len(pieces) > 0 {
		f, n := pieces[0].File, 1
		for n < len(pieces) && pieces[n].File == f {
			n++
		}
		if f.Fork != NoFork && len(pieces[0].Data) > 0 {
			if err := r.readPieces(pieces[:n]); err != nil {
				return err
			}
		}
		pieces = pieces[n:]
	}
	return nil
}

// readPieces reads pieces of one file of a relation.
func (r *Reader) readPieces(pieces []Piece) error {
	file, err := r.open(pieces[0].File)
	if errors.Is(err, fs.ErrNotExist) {
		for _, p := range pieces {
			clear(p.Data)
		}
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	for _, p := range pieces {
		if err := readAt(file, p.Data, p.First); err != nil {
			return err
		}
	}
	return nil
}

func (r *Reader) examine(ctx context.Context, c *chunk, hasher *pagelist.Hasher) error {
	c.hashes = c.hashes[:0]
	for i := range c.pieces {
		p := &c.pieces[i]
		if err := r.checkPages(ctx, *p); err != nil {
			return err
		}
		first := len(c.hashes)
		c.hashes = r.appendHashes(c.hashes, hasher, p.Data)
		p.Hashes = c.hashes[first:]
	}
	return nil
}

func (r *Reader) appendHashes(hashes []byte, hasher *pagelist.Hasher, data []byte) []byte {
	if !r.Hash {
		return hashes
	}
	for page := range slices.Chunk(data, pageSize) {
		hashes = append(hashes, hasher.Hash(page)...)
	}
	return hashes
}

// Whole returns the piece for a file whose contents the caller has.
func (r *Reader) Whole(f *File, contents []byte) Piece {
	return Piece{File: f, Data: contents, Hashes: r.appendHashes(nil, pagelist.NewHasher(r.HashKey), contents)}
}

// planner divides the files into chunks. It reads the files that belong to no relation itself.
type planner struct {
	*Reader
	ctx                   context.Context
	free, unread, ordered chan *chunk // each can hold all chunks
	spare                 int         // chunks that are not allocated yet
	current               *chunk
}

func (p *planner) plan(files []*File) error {
	for _, f := range files {
		var err error
		switch {
		case f.Dir:
			err = p.announce(f)
		case f.Fork == NoFork:
			err = p.addOther(f)
		default:
			err = p.addRelation(f)
		}
		if err != nil {
			return err
		}
	}
	p.submit()
	return nil
}

func (p *planner) submit() {
	if p.current != nil {
		p.ordered <- p.current
		p.unread <- p.current
		p.current = nil
	}
}

// room returns a chunk that can take another piece with a page.
func (p *planner) room() (*chunk, error) {
	if c := p.current; c != nil && c.used < len(c.buf) && len(c.pieces) < chunkPieces {
		return c, nil
	}
	p.submit()
	if len(p.free) == 0 && p.spare > 0 {
		p.spare--
		p.free <- &chunk{buf: uncached.Buffer(chunkPages * pageSize), hashes: make([]byte, 0, chunkPages*pagelist.HashSize), ready: make(chan struct{}, 1)}
	}
	select {
	case p.current = <-p.free:
		p.current.used, p.current.pieces = 0, p.current.pieces[:0]
		return p.current, nil
	case <-p.ctx.Done():
		return nil, context.Cause(p.ctx)
	}
}

// add appends a piece with as many of these pages as one chunk takes.
func (p *planner) add(f *File, first, pages int64) (Piece, error) {
	c, err := p.room()
	if err != nil {
		return Piece{}, err
	}
	room := min(int(pages)*pageSize, len(c.buf)-c.used)
	piece := Piece{File: f, First: first, Data: c.buf[c.used:][:min(int64(room), f.Size-first*pageSize)]}
	c.pieces, c.used = append(c.pieces, piece), c.used+room
	return piece, nil
}

func (p *planner) announce(f *File) error {
	_, err := p.add(f, 0, 0)
	return err
}

func (p *planner) addRelation(f *File) error {
	next := func(page int64) int64 {
		if p.Next == nil || page >= f.Pages() {
			return page
		}
		return p.Next(f, page)
	}
	first := next(0)
	if first >= f.Pages() {
		return p.announce(f)
	}
	for first < f.Pages() {
		end := first + 1
		for end < min(f.Pages(), first+chunkPages) && next(end) == end {
			end++
		}
		piece, err := p.add(f, first, end-first)
		if err != nil {
			return err
		}
		first = next(first + int64(piece.Pages()))
	}
	return nil
}

func (p *planner) addOther(f *File) error {
	file, err := p.open(f)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	info, err := file.Stat()
	if err != nil {
		return fmt.Errorf("read the data directory: %w", err)
	}
	f.Size = info.Size()
	if f.Size == 0 {
		return p.announce(f)
	}
	for first := int64(0); first < f.Pages(); {
		piece, err := p.add(f, first, min(f.Pages()-first, chunkPages))
		if err != nil {
			return err
		}
		if err := readAt(file, piece.Data, first); err != nil {
			return err
		}
		first += int64(piece.Pages())
	}
	return nil
}
