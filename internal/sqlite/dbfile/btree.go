package dbfile

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"os"
	"slices"
)

// Page types and limits from "Database File Format" on sqlite.org.
const (
	interiorIndex = 2
	interiorTable = 5
	leafIndex     = 10
	leafTable     = 13
	maxDepth      = 40
	cachedBytes   = 2 << 20
)

// structure checks a file against SQLite's file format: every page belongs to exactly
// one b-tree, overflow chain or the freelist, and every cell and record is well formed.
// It evaluates no SQL, so its verdict depends on no SQLite version, function or collation.
type structure struct {
	ctx          context.Context
	file         *os.File
	size, usable int
	pages        uint32
	used         []uint64 // a bit per page
	roots        []uint32 // named by the schema

	cache        []byte // page n is in slot n % len(cached)
	cached       []uint32
	next, window uint32 // of the read-ahead
	path         [maxDepth][]byte
	spans        []uint32 // start<<16 | last byte, of the current page's cells
	record       []byte
}

// tree is the state of one b-tree's walk.
type tree struct {
	schema, table bool
	leafDepth     int // 0 until the first leaf
	rowid         int64
	started       bool
}

func corrupt(format string, args ...any) error {
	return fmt.Errorf("the database is %w: %s", ErrCorrupt, fmt.Sprintf(format, args...))
}

func be16(b []byte) int    { return int(binary.BigEndian.Uint16(b)) }
func be32(b []byte) uint32 { return binary.BigEndian.Uint32(b) }

// checkStructure checks a file that has no WAL and that nothing else writes.
func checkStructure(ctx context.Context, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	s := &structure{ctx: ctx, file: f}
	header, err := s.readHeader()
	if err != nil {
		return err
	}
	s.markReserved(be32(header[52:]) != 0)
	if err := s.freelist(be32(header[32:]), be32(header[36:])); err != nil {
		return err
	}
	if err := s.walk(&tree{schema: true}, 1, 0); err != nil {
		return err
	}
	for _, root := range s.roots {
		if err := s.walk(&tree{}, root, 0); err != nil {
			return err
		}
	}
	for n := uint64(1); n <= uint64(s.pages); n++ {
		if s.used[n/64]&(1<<(n%64)) == 0 {
			return corrupt("page %d is never used", n)
		}
	}
	return nil
}

func (s *structure) readHeader() ([]byte, error) {
	info, err := s.file.Stat()
	if err != nil {
		return nil, err
	}
	header := make([]byte, headerSize)
	if _, err := s.file.ReadAt(header, 0); err != nil && info.Size() >= headerSize {
		return nil, err
	}
	s.size = be16(header[16:])
	if s.size == 1 {
		s.size = 1 << 16
	}
	s.usable = s.size - int(header[20])
	if string(header[:16]) != "SQLite format 3\x00" || s.size&(s.size-1) != 0 || s.usable < 480 || string(header[21:24]) != "\x40\x20\x20" {
		return nil, corrupt("its header is invalid")
	}
	s.pages = uint32(info.Size() / int64(s.size))
	if declared := be32(header[28:]); declared > 0 && be32(header[changeCounter:]) == be32(header[validFor:]) {
		if declared > s.pages {
			return nil, corrupt("it has %d of %d pages", s.pages, declared)
		}
		s.pages = declared
	}
	s.used, s.cache, s.cached = make([]uint64, s.pages/64+1), make([]byte, cachedBytes), make([]uint32, cachedBytes/s.size)
	return header, nil
}

// markReserved claims the lock-byte page and the pointer maps of auto_vacuum.
func (s *structure) markReserved(autoVacuum bool) {
	lock := uint64(pendingByte/s.size + 1)
	_ = s.claim(uint32(lock))
	for n := uint64(2); autoVacuum && n <= uint64(s.pages); n += uint64(s.usable/5 + 1) {
		if n == lock {
			_ = s.claim(uint32(n + 1))
		}
		_ = s.claim(uint32(n))
	}
}

func (s *structure) claim(n uint32) error {
	if n == 0 || n > s.pages {
		return corrupt("page %d is referenced but does not exist", n)
	}
	if s.used[n/64]&(1<<(n%64)) != 0 {
		return corrupt("page %d is referenced twice", n)
	}
	s.used[n/64] |= 1 << (n % 64)
	return nil
}

// read claims a page and returns it, valid until the next read. It reads ahead while the walk moves forward.
func (s *structure) read(n uint32) ([]byte, error) {
	if err := s.claim(n); err != nil {
		return nil, err
	}
	slots := uint32(len(s.cached))
	slot := n % slots
	if s.cached[slot] != n {
		if n >= s.next && n-s.next <= 8 {
			s.window = min(2*s.window+1, slots/8)
		} else {
			s.window = 1
		}
		count := min(s.window, slots-slot, s.pages-n+1)
		if _, err := s.file.ReadAt(s.cache[int(slot)*s.size:int(slot+count)*s.size], int64(n-1)*int64(s.size)); err != nil {
			return nil, err
		}
		for i := range count {
			s.cached[slot+i] = n + i
		}
		s.next = n + count
		if s.ctx.Err() != nil {
			return nil, s.ctx.Err()
		}
	}
	return s.cache[int(slot)*s.size:][:s.usable], nil
}

func (s *structure) freelist(trunk, want uint32) error {
	var count uint32
	for trunk != 0 {
		page, err := s.read(trunk)
		if err != nil {
			return err
		}
		leaves := be32(page[4:])
		if leaves > uint32(s.usable/4-2) {
			return corrupt("freelist page %d is invalid", trunk)
		}
		for i := range leaves {
			if err := s.claim(be32(page[8+4*i:])); err != nil {
				return err
			}
		}
		trunk, count = be32(page), count+1+leaves
	}
	if count != want {
		return corrupt("the freelist has %d of %d pages", count, want)
	}
	return nil
}

// cell is a parsed b-tree cell.
type cell struct {
	child, overflow uint32
	rowid           int64
	payload, size   int
	local           []byte
}

func (s *structure) walk(t *tree, n uint32, depth int) error {
	shared, err := s.read(n)
	if err != nil {
		return err
	}
	if depth == maxDepth {
		return corrupt("the b-tree at page %d is too deep", n)
	}
	s.path[depth] = append(s.path[depth][:0], shared...)
	page := s.path[depth]
	head := page
	if n == 1 {
		head = page[headerSize:]
	}
	kind := head[0]
	leaf, table := kind == leafTable || kind == leafIndex, kind == leafTable || kind == interiorTable
	if depth == 0 {
		t.table = table || t.schema
	}
	if leaf && t.leafDepth == 0 {
		t.leafDepth = depth + 1
	}
	pointers, ok := s.layout(page, head, leaf)
	if !ok || !leaf && !table && kind != interiorIndex || table != t.table || leaf && t.leafDepth != depth+1 || depth > 0 && len(pointers) == 0 {
		return corrupt("b-tree page %d is invalid", n)
	}
	for ; len(pointers) > 0; pointers = pointers[2:] {
		c, _ := s.parseCell(page[be16(pointers):], kind) // layout has checked it
		if !leaf {
			if err := s.walk(t, c.child, depth+1); err != nil {
				return err
			}
		}
		if table && t.started && (c.rowid < t.rowid || leaf && c.rowid == t.rowid) {
			return corrupt("rowid %d on page %d is out of order", c.rowid, n)
		}
		t.rowid, t.started = c.rowid, true
		if kind != interiorTable {
			if err := s.payload(c, n, t.schema); err != nil {
				return err
			}
		}
	}
	if leaf {
		return nil
	}
	return s.walk(t, be32(head[8:]), depth+1)
}

// layout returns the cell pointers, and whether cells, free blocks and fragments exactly fill the content area.
func (s *structure) layout(page, head []byte, leaf bool) (pointers []byte, ok bool) {
	pointers = head[12:]
	if leaf {
		pointers = head[8:]
	}
	count, content := be16(head[3:]), (be16(head[5:])-1)&0xffff+1
	if content > len(page) || len(page)-len(pointers)+2*count > content {
		return nil, false
	}
	pointers, s.spans = pointers[:2*count], s.spans[:0]
	for i := range count {
		at := be16(pointers[2*i:])
		if at < content || at > len(page)-4 {
			return nil, false
		}
		c, ok := s.parseCell(page[at:], head[0])
		if !ok {
			return nil, false
		}
		s.spans = append(s.spans, uint32(at<<16|(at+c.size-1)))
	}
	for at, least := be16(head[1:]), content; at != 0; at = be16(page[at:]) {
		if at < least || at > len(page)-4 {
			return nil, false
		}
		if least = at + be16(page[at+2:]); least < at+4 || least > len(page) {
			return nil, false
		}
		s.spans = append(s.spans, uint32(at<<16|(least-1)))
	}
	slices.Sort(s.spans)
	end, fragments := content, 0
	for _, span := range s.spans {
		if int(span>>16) < end {
			return nil, false
		}
		end, fragments = int(span&0xffff)+1, fragments+int(span>>16)-end
	}
	return pointers, fragments+len(page)-end == int(head[7])
}

// parseCell reads the cell at the start of b, which has at least four bytes.
func (s *structure) parseCell(b []byte, kind byte) (c cell, ok bool) {
	at, most := 0, (s.usable-12)*64/255-23
	if kind == interiorTable || kind == interiorIndex {
		c.child, at = be32(b), 4
	}
	first, n := varint(b[at:])
	at += n
	if n == 0 {
		return c, false
	}
	switch kind {
	case interiorTable:
		c.rowid, c.size = int64(first), at
		return c, true
	case leafTable:
		rowid, n := varint(b[at:])
		c.rowid, at, most = int64(rowid), at+n, s.usable-35
		if n == 0 {
			return c, false
		}
	}
	if first > math.MaxInt32 {
		return c, false
	}
	c.payload = int(first)
	local, pointer := c.payload, 0
	if least := (s.usable-12)*32/255 - 23; local > most {
		local, pointer = least+(c.payload-least)%(s.usable-4), 4
		if local > most {
			local = least
		}
	}
	c.size = max(4, at+local+pointer)
	if c.size > len(b) {
		return c, false
	}
	c.local = b[at : at+local]
	if pointer > 0 {
		c.overflow = be32(b[at+local:])
	}
	return c, true
}

// payload follows a cell's overflow chain and checks its record.
func (s *structure) payload(c cell, n uint32, schema bool) error {
	record := c.local
	wanted, _ := varint(record) // only the record's header is needed
	if schema {
		wanted = uint64(c.payload)
	}
	if c.payload > len(record) {
		s.record = append(s.record[:0], record...)
		for rest := c.payload - len(record); rest > 0; rest -= s.usable - 4 {
			page, err := s.read(c.overflow)
			if err != nil {
				return err
			}
			c.overflow = be32(page)
			if uint64(len(s.record)) < wanted {
				s.record = append(s.record, page[4:][:min(rest, s.usable-4)]...)
			}
		}
		record = s.record
	}
	root, ok := parseRecord(record, c.payload, schema)
	if !ok || c.overflow != 0 {
		return corrupt("a record on page %d is invalid", n)
	}
	if root != 0 {
		s.roots = append(s.roots, root)
	}
	return nil
}

// parseRecord reports whether a record's columns add up to its size. For a row of
// sqlite_schema, record is complete, and root is its fourth column.
func parseRecord(record []byte, size int, schema bool) (root uint32, ok bool) {
	end, at := varint(record)
	if at == 0 || end > uint64(len(record)) || end < uint64(at) {
		return 0, false
	}
	offset := end
	for column := 0; uint64(at) < end; column++ {
		kind, n := varint(record[at:end])
		length := (kind - 12) / 2
		if kind < 12 {
			length = uint64("\x00\x01\x02\x03\x04\x06\x08\x08\x00\x00\x00\x00"[kind])
		}
		if n == 0 || kind == 10 || kind == 11 || length > uint64(size)-offset {
			return 0, false
		}
		if schema && column == 3 && kind <= 6 {
			for _, b := range record[offset:][:length] {
				root = root<<8 | uint32(b)
			}
		}
		at, offset = at+n, offset+length
	}
	return root, offset == uint64(size)
}

// varint decodes SQLite's variable-length integer. n is 0 if b ends first.
func varint(b []byte) (value uint64, n int) {
	for i, c := range b {
		if i == 8 {
			return value<<8 | uint64(c), 9
		}
		value = value<<7 | uint64(c&0x7f)
		if c < 0x80 {
			return value, i + 1
		}
	}
	return 0, 0
}
