package repair

import (
	"bytes"
	"encoding/binary"
	"regexp"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

// From PostgreSQL's bufpage.h and htup_details.h.
const (
	checksumAt, flagsAt = 8, 10
	freeSpaceHints      = 0x0003 // PD_HAS_FREE_LINES and PD_PAGE_FULL
	segmentBlocks       = 131072

	tupleInfomaskAt = 20
	comboCID        = 0x0020
	xminHints       = 0x0300 // committed or aborted; both together mean frozen, which is no hint
	xmaxHints       = 0x0C00
	movedByVacuum   = 0xC000 // before PostgreSQL 9.0; the command ID then holds a transaction ID
)

// mainFork matches the files that hold rows. Their maps can be emptied at any time.
var mainFork = regexp.MustCompile(`/\d+(?:\.(\d+))?$`)

// blockNumber returns the number of a file's page n in its table or index.
func blockNumber(file string, n int64) (block uint32, inMainFork bool) {
	m := mainFork.FindStringSubmatch(file)
	if m == nil {
		return 0, false
	}
	segment, _ := strconv.ParseUint(m[1], 10, 15) // the first has no suffix
	return uint32(segment)*segmentBlocks + uint32(n), true
}

// onlyLacksHints reports whether own is the same version of a table's page as source, as a healthy
// standby may have it. It has a valid checksum and the same LSN, and no hint bit that source lacks.
// Otherwise it differs only in command IDs and unused bytes, which WAL does not replicate.
func onlyLacksHints(own, source []byte, block uint32) bool {
	order := binary.NativeEndian
	lower, upper, special, ok := layout(source)
	if !ok || len(own) != pageSize || special != pageSize || lower == headerSize {
		return false
	}
	checksum := order.Uint16(own[checksumAt:])
	withoutChecksums := checksum == 0 && order.Uint16(source[checksumAt:]) == 0
	if !withoutChecksums && checksum != postgres.PageChecksum(own, block) {
		return false
	}
	want := [pageSize]byte(source)
	accept := func(from, to int) { copy(want[from:to], own[from:to]) }
	acceptBits := func(at int, bits uint16) {
		order.PutUint16(want[at:], order.Uint16(source[at:])&^bits|order.Uint16(own[at:])&bits)
	}
	accept(checksumAt, flagsAt)
	acceptBits(flagsAt, freeSpaceHints)
	accept(pruneXIDAt, headerSize)
	accept(lower, upper)
	for at := headerSize; at+4 <= lower; at += 4 {
		start, end, ok := tuple(source, at, upper)
		if !ok {
			continue
		}
		ours, theirs := order.Uint16(own[start+tupleInfomaskAt:]), order.Uint16(source[start+tupleInfomaskAt:])
		if theirs&movedByVacuum != 0 {
			return false
		}
		bits := uint16(comboCID)
		if ours&xminHints == 0 && theirs&xminHints != xminHints {
			bits |= xminHints
		}
		if ours&xmaxHints == 0 {
			bits |= xmaxHints
		}
		acceptBits(start+tupleInfomaskAt, bits)
		accept(start+tupleCIDAt, start+tupleCIDAt+4)
		accept(end, (end+7)&^7)
	}
	return bytes.Equal(own, want[:])
}
