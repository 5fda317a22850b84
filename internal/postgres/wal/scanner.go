package wal

import "cmp"

// maxKept limits the bytes of one record that a Scanner holds in memory.
const maxKept = 1 << 20

// Scanner splits consecutive WAL bytes into records and checks them. The bytes may arrive in
// pieces of any size. It does no I/O.
type Scanner struct {
	pos         LSN
	segmentSize LSN
	skipTo      LSN    // padding ends here
	page        []byte // the page header read so far
	magic       uint16 // of the first page
	synced      bool   // the first record boundary has been found
	first       LSN    // that boundary, if it is not the start
	records     assembler
}

// NewScanner starts at a page boundary. It skips the rest of a record that
// began before that page.
func NewScanner(page, segmentSize LSN) *Scanner {
	return &Scanner{pos: page, segmentSize: segmentSize, records: assembler{keep: maxKept}}
}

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
			s.page = append(s.page[:offset], data[:n]...)
			if len(s.page) == header {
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
	addr, p := s.pos.Floor(PageSize), parsePage(s.page)
	s.magic = cmp.Or(s.magic, p.magic)
	if err := p.check(addr, s.magic, s.segmentSize); err != nil {
		return err
	}
	if !s.synced && p.continues() {
		s.first = addr + LSN(p.first())
		s.skipTo, s.synced = min(s.first, addr+PageSize), s.first <= addr+PageSize
		return nil
	}
	s.synced = true
	_, err := s.records.enter(&p)
	return err
}

// consume adds bytes of one page to the current record and returns how many it took.
func (s *Scanner) consume(data []byte, visit func(Record)) (int, error) {
	n, err := s.records.add(s.pos, data)
	if err == nil && s.records.read == 0 {
		r := s.records.record(s.pos+LSN(n), s.magic)
		s.skipTo = r.Next(s.segmentSize)
		visit(r)
	}
	return n, err
}

// WithoutPadding returns data, which begins at the start of s, up to the end of its switch record.
// It returns all of it if there is none. The primary pads a switched segment with zeros, but a standby
// that is cut off meanwhile never asks for the rest, and keeps what its recycled file held before.
func (s Segment) WithoutPadding(data []byte) []byte {
	used := LSN(len(data))
	_ = NewScanner(s.Start, s.Size()).Scan(data, func(r Record) { // damage is for the reader to find
		if r.IsSwitch() {
			used = min(used, r.End-s.Start)
		}
	})
	return data[:used]
}
