package repair

import (
	"bytes"
	"encoding/binary"

	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
)

// Two members' copies of one version of a page differ in what WAL does not replicate, above all in
// hint bits. After a bulk load that is nearly every page. A page is therefore split into these
// volatile bytes and the stable rest, and only the former travel if the rest is equal.
//
// A hint bit that only the standby has is never kept: it may be damaged, or stem from a diverged
// timeline. A page that merely lacks hint bits is not written again; see onlyLacksHints.
// Knowledge of the page layout only saves traffic, because any split puts together the same page.

// The layout of a page, from PostgreSQL's bufpage.h, itemid.h and htup_details.h.
const (
	lowerAt, upperAt, specialAt = 12, 14, 16 // the LSN, the checksum and flags come before them
	pruneXIDAt                  = 20
	headerSize                  = 24

	itemNormal  = 1
	tupleCIDAt  = 8
	tupleMaskAt = 18 // both infomasks
	tupleHeader = 23
)

// layout returns where a page's free space and special space are, if its header is plausible.
func layout(page []byte) (lower, upper, special int, ok bool) {
	if len(page) != pageSize {
		return 0, 0, 0, false
	}
	order := binary.NativeEndian
	lower, upper, special = int(order.Uint16(page[lowerAt:])), int(order.Uint16(page[upperAt:])), int(order.Uint16(page[specialAt:]))
	return lower, upper, special, headerSize <= lower && lower <= upper && upper <= special && special <= pageSize
}

// tuple returns the bounds of the row to which a table page's line pointer leads, if there is one.
func tuple(page []byte, pointerAt, upper int) (start, end int, ok bool) {
	id := binary.NativeEndian.Uint32(page[pointerAt:])
	start, end = int(id&0x7FFF), int(id&0x7FFF+id>>17)
	return start, end, id>>15&3 == itemNormal && start >= upper && end >= start+tupleHeader && end <= pageSize
}

// volatile visits the volatile byte ranges of a page. It finds them from bytes outside all of them.
func volatile(page []byte, visit func(from, to int)) {
	lower, upper, special, ok := layout(page)
	if !ok {
		return
	}
	visit(0, lowerAt)
	visit(pruneXIDAt, headerSize)
	for at := headerSize; at+4 <= lower; at += 4 {
		if special != pageSize { // an index marks dead entries in this byte
			visit(at+2, at+3)
			continue
		}
		if start, end, ok := tuple(page, at, upper); ok {
			visit(start+tupleCIDAt, start+tupleCIDAt+4)
			visit(start+tupleMaskAt, start+tupleMaskAt+4)
			visit(end, (end+7)&^7) // padding
		}
	}
	visit(lower, upper)
	visit(special, pageSize)
}

// half is the length of the digest of either part. The key is drawn for each repair and a page is
// compared with only one other, so a differing page passes with a chance of 2^-64.
const half = pagelist.HashSize / 2

// splitter splits pages. Its results are valid until the next call.
type splitter struct {
	hasher *pagelist.Hasher
	stable [pageSize]byte
	patch  []byte
}

func newSplitter(key []byte) *splitter {
	return &splitter{hasher: pagelist.NewHasher(key), patch: make([]byte, pagelist.HashSize, pageSize)}
}

// split returns a page's digest, which is that of the stable and of the volatile bytes, and its
// patch, which is the digest and the volatile bytes.
func (s *splitter) split(page []byte) (digest, patch []byte) {
	stable := s.stable[:copy(s.stable[:], page)]
	s.patch = s.patch[:pagelist.HashSize]
	volatile(page, func(from, to int) {
		s.patch = append(s.patch, page[from:to]...)
		clear(stable[from:to])
	})
	copy(s.patch[:half], s.hasher.Hash(stable))
	copy(s.patch[half:pagelist.HashSize], s.hasher.Hash(s.patch[pagelist.HashSize:]))
	return s.patch[:pagelist.HashSize], s.patch
}

// change returns what turns a page with the digest theirs into this one: nothing, a patch, which is
// shorter than the page, or the page. theirs is nil if there is no such page.
func (s *splitter) change(page, theirs []byte) []byte {
	if theirs == nil {
		return page
	}
	switch digest, patch := s.split(page); {
	case bytes.Equal(digest, theirs):
		return nil
	case bytes.Equal(digest[:half], theirs[:half]) && len(patch) < len(page):
		return patch
	}
	return page
}

// apply patches a page, and reports whether the result is the sender's.
func (s *splitter) apply(page, patch []byte) bool {
	if len(patch) < pagelist.HashSize || len(page) != pageSize {
		return false
	}
	rest := patch[pagelist.HashSize:]
	volatile(page, func(from, to int) { rest = rest[copy(page[from:to], rest):] })
	_, result := s.split(page)
	return bytes.Equal(result, patch)
}
