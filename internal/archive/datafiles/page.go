package datafiles

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/uncached"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// ErrDamaged marks a file that the disk cannot read, or a page with a wrong checksum.
var ErrDamaged = errors.New("the server's files are damaged")

// BadPage failed its checksum each time that it was read. The server may have been writing it.
type BadPage struct {
	File *File
	Page int64
}

// Block is the page's number in its fork.
func (b BadPage) Block() uint32 { return b.File.FirstBlock + uint32(b.Page) }

// Err describes the page as damage.
func (b BadPage) Err() error {
	return fmt.Errorf("%w: checksum verification failed in file %s, block %d: see `holdfast pages check`", ErrDamaged, b.File.InDataDir(), b.Page)
}

// maxBadPages is more than a server writes at one time.
const maxBadPages = 100

// BadPages returns those that Read has met. The backup is damaged unless replay replaces them all.
func (r *Reader) BadPages() []BadPage {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.bad)
}

var zeroPage [pageSize]byte

// IsZero reports whether a page is whole and all zeros, which no checksum covers.
func IsZero(page []byte) bool { return bytes.Equal(page, zeroPage[:]) }

func isSound(page []byte, block uint32) bool {
	const checksumAt = 8
	return len(page) < pageSize || IsZero(page) || postgres.PageChecksum(page, block) == binary.NativeEndian.Uint16(page[checksumAt:])
}

func (r *Reader) checkPages(ctx context.Context, p Piece) error {
	if !r.Checksums || p.File.Fork == NoFork {
		return nil
	}
	for i := range p.Pages() {
		at := BadPage{p.File, p.First + int64(i)}
		if isSound(p.Page(i), at.Block()) {
			continue
		}
		if err := r.readAgain(ctx, at, p.Page(i)); err != nil {
			return err
		}
	}
	return nil
}

// readAgain replaces a page that may be torn, and records it if it stays bad.
func (r *Reader) readAgain(ctx context.Context, at BadPage, page []byte) error {
	for _, pause := range []time.Duration{0, 5 * time.Millisecond, 50 * time.Millisecond} {
		if !wait.Sleep(ctx, pause) {
			return context.Cause(ctx)
		}
		if err := r.readPieces([]Piece{{File: at.File, First: at.Page, Data: page}}); err != nil {
			return err
		}
		if isSound(page, at.Block()) {
			return nil
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.bad = append(r.bad, at)
	if len(r.bad) > maxBadPages {
		return r.bad[0].Err()
	}
	return nil
}

func (d Dir) open(f *File) (*os.File, error) {
	file, err := uncached.Open(filepath.Join(d.Path, f.InDataDir()))
	if err != nil {
		return nil, readError(err)
	}
	return file, nil
}

// readAt fills data from a page of the file on, with zeros beyond its end. data must begin at a
// page of an uncached.Buffer.
func readAt(file *os.File, data []byte, page int64) error {
	whole := data[:(len(data)+pageSize-1)/pageSize*pageSize]
	n, err := uncached.ReadAt(file, whole, page*pageSize)
	if err != nil {
		return readError(err)
	}
	clear(whole[n:])
	return nil
}

func readError(err error) error {
	if errors.Is(err, syscall.EIO) {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return fmt.Errorf("read the data directory: %w", err)
}

// ReadControl returns the ControlFile and its contents. The server overwrites it in place, so
// two reads must agree.
func (d Dir) ReadControl() (f *File, contents []byte, err error) {
	err = d.as(func() error {
		for range 100 {
			again, err := os.ReadFile(filepath.Join(d.Path, ControlFile))
			if err != nil || contents != nil && bytes.Equal(again, contents) {
				return err
			}
			contents = again
		}
		return errors.New(ControlFile + " keeps changing: take another backup")
	})
	if err != nil {
		return nil, nil, readError(err)
	}
	return NewFile(ControlFile, contents), contents, nil
}

// NewFile describes a file of the data directory that has these contents now.
func NewFile(name string, contents []byte) *File {
	f := &File{Mode: 0o600, Modified: time.Now().Unix()}
	f.Name, f.Size = name, int64(len(contents))
	return f
}
