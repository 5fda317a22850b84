// Package ltxfile reads Litestream's LTX files as a stream. Unlike the decoder of the
// ltx library, it needs no memory per page and tells damage from a failed download.
package ltxfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"time"

	"github.com/pierrec/lz4/v4"
	"github.com/superfly/ltx"
)

// ErrDamaged means that the bytes were read, and are not the expected file.
var ErrDamaged = errors.New("truncated or damaged")

var crcTable = crc64.MakeTable(crc64.ISO)

// Visitor receives a page, which is valid only during the call.
type Visitor func(h *ltx.Header, pgno uint32, page []byte) error

// Read checks that r holds transactions first to last, and passes each page to visit,
// which may be nil. The checksum comes last, so the pages of a file that fails are unusable.
// Errors of r and of visit are returned unchanged.
func Read(r io.Reader, first, last uint64, visit Visitor) (h ltx.Header, err error) {
	source := &recorder{Reader: r}
	in := bufio.NewReaderSize(source, 64<<10)
	var visitErr error
	var previous, pages uint32
	each := func(pgno uint32, page []byte) error {
		if pgno <= previous || pgno > h.Commit {
			return fmt.Errorf("page %d is out of order", pgno)
		}
		previous, pages = pgno, pages+1
		if visit != nil {
			visitErr = visit(&h, pgno, page)
		}
		return visitErr
	}
	start, _ := in.Peek(ltx.HeaderSize + ltx.PageHeaderSize)
	if err = readHeader(&h, start, first, last); err == nil {
		if flags := binary.BigEndian.Uint16(start[ltx.HeaderSize+4:]); flags&ltx.PageHeaderFlagSize != 0 {
			err = readBlocks(in, h.PageSize, each)
		} else {
			err = readFrames(in, each)
		}
	}
	if err == nil && first == 1 && pages < h.Commit-min(1, h.Commit/h.LockPgno()) {
		err = errors.New("the snapshot lacks pages")
	}
	switch {
	case visitErr != nil:
		return h, visitErr
	case source.err != nil:
		return h, source.err
	case err != nil:
		return h, fmt.Errorf("%w (%w)", ErrDamaged, err)
	}
	return h, nil
}

func readHeader(h *ltx.Header, start []byte, first, last uint64) error {
	if len(start) < ltx.HeaderSize+ltx.PageHeaderSize {
		return io.ErrUnexpectedEOF
	}
	if err := h.UnmarshalBinary(start[:ltx.HeaderSize]); err != nil {
		return err
	}
	if uint64(h.MinTXID) != first || uint64(h.MaxTXID) != last {
		return fmt.Errorf("it holds transactions %d to %d", h.MinTXID, h.MaxTXID)
	}
	return h.Validate()
}

// readBlocks reads pages that are LZ4 blocks with a length. The checksum covers the uncompressed pages.
func readBlocks(in *bufio.Reader, pageSize uint32, each func(uint32, []byte) error) error {
	sum := crc64.New(crcTable)
	page, buffer := make([]byte, pageSize), make([]byte, lz4.CompressBlockBound(int(pageSize)))
	field := func(size int) ([]byte, error) {
		_, err := io.ReadFull(in, buffer[:size])
		_, _ = sum.Write(buffer[:size])
		return buffer[:size], err
	}
	if _, err := field(ltx.HeaderSize); err != nil {
		return err
	}
	for {
		b, err := field(ltx.PageHeaderSize)
		if err != nil {
			return err
		}
		pgno := binary.BigEndian.Uint32(b)
		if pgno == 0 {
			break
		}
		if b, err = field(4); err != nil {
			return err
		}
		size := int64(binary.BigEndian.Uint32(b))
		if size > int64(len(buffer)) {
			return fmt.Errorf("page %d is too long", pgno)
		}
		if _, err := io.ReadFull(in, buffer[:size]); err != nil {
			return err
		}
		if n, err := lz4.UncompressBlock(buffer[:size], page); err != nil || n != len(page) {
			return fmt.Errorf("page %d does not decompress", pgno)
		}
		_, _ = sum.Write(page)
		if err := each(pgno, page); err != nil {
			return err
		}
	}
	// The page index and the trailer follow. The last bytes are the checksum.
	for {
		rest, err := in.Peek(in.Size())
		if len(rest) < ltx.ChecksumSize {
			return io.ErrUnexpectedEOF
		}
		body := rest[:len(rest)-ltx.ChecksumSize]
		_, _ = sum.Write(body)
		switch {
		case err == nil:
			_, _ = in.Discard(len(body))
		case ltx.ChecksumFlag|ltx.Checksum(sum.Sum64()) != ltx.Checksum(binary.BigEndian.Uint64(rest[len(body):])):
			return ltx.ErrChecksumMismatch
		default:
			return nil
		}
	}
}

// readFrames reads files without pages, and those of early Litestream 0.5 releases.
func readFrames(in io.Reader, each func(uint32, []byte) error) (err error) {
	defer func() {
		if recover() != nil { // the decoder panics if the file ends just after its last page
			err = io.ErrUnexpectedEOF
		}
	}()
	dec := ltx.NewDecoder(in)
	if err := dec.DecodeHeader(); err != nil {
		return err
	}
	for page := make([]byte, dec.Header().PageSize); ; {
		var h ltx.PageHeader
		if err := dec.DecodePage(&h, page); errors.Is(err, io.EOF) {
			return dec.Close()
		} else if err != nil {
			return err
		}
		if err := each(h.Pgno, page); err != nil {
			return err
		}
	}
}

// recorder keeps the first error of a reader other than its end.
type recorder struct {
	io.Reader
	err error
}

func (r *recorder) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && err != io.EOF && r.err == nil { //nolint:errorlint // only a bare EOF is the end
		r.err = err
	}
	return n, err
}

// Repeat returns an increment that follows the one in r, and writes the same pages again.
// Litestream continues from it as from the original.
func Repeat(r io.Reader, txid uint64) ([]byte, error) {
	var file bytes.Buffer
	enc, err := ltx.NewEncoder(&file)
	if err != nil {
		return nil, err
	}
	var pages []ltx.PageHeader
	var contents [][]byte
	h, err := Read(r, txid, txid, func(_ *ltx.Header, pgno uint32, page []byte) error {
		pages, contents = append(pages, ltx.PageHeader{Pgno: pgno}), append(contents, bytes.Clone(page))
		return nil
	})
	if err != nil {
		return nil, err
	}
	h.MinTXID, h.MaxTXID, h.Timestamp = h.MaxTXID+1, h.MaxTXID+1, time.Now().UnixMilli()
	if err := enc.EncodeHeader(h); err != nil {
		return nil, err
	}
	for i, page := range pages {
		if err := enc.EncodePage(page, contents[i]); err != nil {
			return nil, err
		}
	}
	err = enc.Close()
	return file.Bytes(), err
}
