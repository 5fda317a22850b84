package xlog

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
)

// PageSize is the size of a WAL page in every packaged build.
const PageSize = 8192

// SegmentHeaderSize is the size of the header that starts a segment.
const SegmentHeaderSize = longPageHeader

// Layouts and flags from PostgreSQL's xlog_internal.h and xlogrecord.h.
const (
	shortPageHeader = 24
	longPageHeader  = 40
	recordHeader    = 24
	crcOffset       = 20
	maxRecord       = 1 << 30
	maxKept         = 1 << 20 // bytes of a record that stay in memory

	pageContinues  = 1 << 0
	pageOverwrites = 1 << 3
)

var (
	order      = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// StartsSegment reports whether data begins with the header of segment s of this
// system. A recycled or preallocated file does not.
func StartsSegment(data []byte, s Segment, systemID uint64) bool {
	return len(data) >= longPageHeader && LSN(order.Uint64(data[8:])) == s.Start &&
		(systemID == 0 || order.Uint64(data[24:]) == systemID) && LSN(order.Uint32(data[32:])) == s.Size()
}

func pageHeaderSize(page, segmentSize LSN) int {
	if page%segmentSize == 0 {
		return longPageHeader
	}
	return shortPageHeader
}

// Scanner splits consecutive WAL bytes into records and checks their CRCs.
// The bytes may arrive in pieces of any size.
type Scanner struct {
	pos         LSN
	segmentSize LSN
	skipTo      LSN    // padding ends here
	page        []byte // the page header read so far
	magic       uint16
	synced      bool // the first record boundary has been found
	first       LSN  // that boundary, if it is not the start

	start LSN // of the current record
	read  int
	kept  []byte
	crc   uint32
}

// NewScanner starts at a page boundary. It skips the rest of a record that
// began before that page.
func NewScanner(page, segmentSize LSN) *Scanner { return &Scanner{pos: page, segmentSize: segmentSize} }

// Position is the LSN of the next byte that Scan expects.
func (s *Scanner) Position() LSN { return s.pos }

// Synced reports whether the scanner will report every record that ends from here on.
func (s *Scanner) Synced() bool { return s.synced && s.pos >= s.first }

// SkipPadding moves past the unused rest of a switched segment, but not beyond
// limit. It reports whether it moved.
func (s *Scanner) SkipPadding(limit LSN) bool {
	from := s.pos
	s.pos = max(from, min(s.skipTo, limit))
	return s.pos > from
}

// Scan consumes data and calls visit for each record that ends in it. A record
// is valid only during the call. After an error the scanner is unusable.
func (s *Scanner) Scan(data []byte, visit func(Record)) error {
	for len(data) > 0 {
		offset := int(s.pos % PageSize)
		header := pageHeaderSize(s.pos.Floor(PageSize), s.segmentSize)
		n := min(len(data), PageSize-offset)
		var err error
		switch {
		case s.pos < s.skipTo:
			n = min(n, int(s.skipTo-s.pos))
		case offset < header:
			n = min(n, header-offset)
			if s.page = append(s.page[:offset], data[:n]...); len(s.page) == header {
				err = s.enterPage()
			}
		default:
			n, err = s.consume(data[:n], visit)
		}
		if err != nil {
			return err
		}
		s.pos, data = s.pos+LSN(n), data[n:]
	}
	return nil
}

func (s *Scanner) enterPage() error {
	page, flags := s.pos.Floor(PageSize), order.Uint16(s.page[2:])
	if LSN(order.Uint64(s.page[8:])) != page {
		return fmt.Errorf("invalid WAL page header at %s", page)
	}
	s.magic = order.Uint16(s.page)
	continues := flags&pageContinues != 0
	switch {
	case !s.synced && continues:
		end := align(page + LSN(len(s.page)) + LSN(order.Uint32(s.page[16:])))
		s.skipTo, s.synced = min(end, page+PageSize), end <= page+PageSize
		s.first = end
	case !s.synced || flags&pageOverwrites != 0: // crash recovery abandoned the current record
		s.synced, s.read = true, 0
	case continues != (s.read > 0):
		return fmt.Errorf("invalid WAL continuation at %s", page)
	}
	return nil
}

// consume adds bytes of one page to the current record and returns how many it took.
func (s *Scanner) consume(data []byte, visit func(Record)) (int, error) {
	if s.read == 0 {
		s.start, s.kept, s.crc = s.pos, s.kept[:0], 0
	}
	if s.read < recordHeader {
		data = data[:min(len(data), recordHeader-s.read)]
	} else {
		data = data[:min(len(data), int(order.Uint32(s.kept))-s.read)]
		s.crc = crc32.Update(s.crc, castagnoli, data)
	}
	if len(s.kept) < maxKept {
		s.kept = append(s.kept, data...)
	}
	if s.read += len(data); s.read < recordHeader {
		return len(data), nil
	}
	switch total := int(order.Uint32(s.kept)); {
	case total < recordHeader || total > maxRecord:
		return 0, fmt.Errorf("invalid WAL record length at %s", s.start)
	case s.read < total:
		return len(data), nil
	case crc32.Update(s.crc, castagnoli, s.kept[:crcOffset]) != order.Uint32(s.kept[crcOffset:]):
		return 0, fmt.Errorf("incorrect WAL record checksum at %s", s.start)
	}
	r := Record{Start: s.start, End: align(s.pos + LSN(len(data))), raw: s.kept, magic: s.magic}
	s.read, s.skipTo = 0, r.End
	if r.IsSwitch() {
		s.skipTo = (r.End + s.segmentSize - 1).Floor(s.segmentSize)
	}
	visit(r)
	return len(data), nil
}

func align(l LSN) LSN { return (l + 7).Floor(8) }
