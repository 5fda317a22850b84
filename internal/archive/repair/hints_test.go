package repair

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

func TestOnlyMissingHintsAreLeft(t *testing.T) {
	const block, row = segmentBlocks + 7, pageSize - 104
	order := binary.NativeEndian
	page := func(infomask uint16, change func([]byte)) []byte {
		p := heapPage()
		for start := row; start >= pageSize-50*104; start -= 104 {
			order.PutUint16(p[start+tupleInfomaskAt:], infomask)
		}
		change(p)
		order.PutUint16(p[checksumAt:], postgres.PageChecksum(p, block))
		return p
	}
	same := func([]byte) {}
	for name, c := range map[string]struct {
		own, source uint16
		change      func([]byte)
		left        bool
	}{
		"lacks xmin committed": {0x0800, 0x0900, same, true},
		"lacks xmax committed": {0x0100, 0x0500, same, true},
		"another command ID":   {0x0900, 0x0900, func(p []byte) { p[row+tupleCIDAt]++ }, true},
		"a hint of its own":    {0x0900, 0x0800, same, false},
		"an xmax hint":         {0x0500, 0x0100, same, false},
		"the opposite hint":    {0x0A00, 0x0900, same, false},
		"not frozen":           {0x0800, 0x0B00, same, false},
		"a lock":               {0x0800, 0x0880, same, false},
		"another LSN":          {0x0800, 0x0900, func(p []byte) { p[4]++ }, false},
		"all visible":          {0x0800, 0x0900, func(p []byte) { order.PutUint16(p[flagsAt:], order.Uint16(p[flagsAt:])^4) }, false},
		"HOT flags":            {0x0800, 0x0900, func(p []byte) { p[row+tupleMaskAt+1] ^= 0x40 }, false},
	} {
		if got := onlyLacksHints(page(c.own, c.change), page(c.source, same), block); got != c.left {
			t.Errorf("%s: left alone: %t", name, got)
		}
	}
	own, source := page(0x0800, same), page(0x0900, same)
	for at := range own {
		damaged := slices.Clone(own)
		damaged[at] ^= 1 << (at % 8)
		if onlyLacksHints(damaged, source, block) {
			t.Errorf("damage at byte %d stays", at)
		}
	}
	if got, ok := blockNumber("base/5/16384.1", 7); !ok || got != block {
		t.Errorf("block %d", got)
	}
	if _, ok := blockNumber("base/5/16384_vm", 0); ok {
		t.Error("a visibility map counts as a table")
	}
}
