package pagecheck

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// The layout of a page, from PostgreSQL's bufpage.h, itemid.h, htup_details.h and nbtree.h.
const (
	pageSize      = 8192
	segmentBlocks = 131072 // per file
	headerSize    = 24
	validFlags    = 0x0007

	itemNormal = 1
	tupleXIDs  = 8  // a heap tuple begins with xmin and xmax
	tupleMask  = 20 // its infomask
	xminFrozen = 0x0300
	tupleHoff  = 22 // where a heap tuple stores the length of its header

	btreeSpecial  = pageSize - 16
	btreeMaxCycle = 0xFF7F             // hash and GiST pages end in a higher number
	btreeNoItems  = 1<<2 | 1<<3 | 1<<4 // deleted, meta, half dead
)

var (
	order      = binary.NativeEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	zeroPage   [pageSize]byte
)

const (
	absent api.PageState = iota // beyond the end of the relation
	zeroed
	valid
	badChecksum
	badHeader
	cutOff // its file ends early
	unreadable
)

// areVersionsOfOnePage reports whether p and q are the same heap page at different LSNs.
func areVersionsOfOnePage(p api.Page, q api.Page) bool {
	return p.Identity != 0 && p.Identity == q.Identity && p.LSN != q.LSN
}

// summarize checks one block as PostgreSQL does when it reads it. It takes pageSize bytes.
func summarize(b []byte, block uint32, checksums bool) api.Page {
	flags, lower, upper, special := order.Uint16(b[10:]), int(order.Uint16(b[12:])), int(order.Uint16(b[14:])), int(order.Uint16(b[16:]))
	switch {
	case upper == 0 && bytes.Equal(b, zeroPage[:]):
		return api.Page{State: zeroed}
	case upper != 0 && checksums && postgres.PageChecksum(b, block) != order.Uint16(b[8:]):
		return api.Page{State: badChecksum, Content: crc32.Checksum(b, castagnoli)}
	case upper == 0 || flags&^validFlags != 0 || lower > upper || upper > special || special > pageSize || special%4 != 0:
		return api.Page{State: badHeader, Content: crc32.Checksum(b, castagnoli)}
	}
	p := api.Page{State: valid, LSN: cluster.LSN(order.Uint32(b))<<32 | cluster.LSN(order.Uint32(b[4:])), Content: uint32(special)}
	heap := special == pageSize
	btree := special == btreeSpecial && order.Uint16(b[pageSize-2:]) <= btreeMaxCycle && order.Uint16(b[pageSize-4:])&btreeNoItems == 0
	if heap || btree {
		p.Content, p.Identity = hashItems(b[:special], lower, upper, heap)
	}
	if btree { // the links to its siblings
		p.Content = crc32.Update(p.Content, castagnoli, b[special:special+8])
	}
	if !checksums {
		p.Identity = 0
	}
	hasItems := (heap || btree) && lower > headerSize
	p.Logged = p.LSN > 1 || hasItems // an index build uses LSN 1 before it writes WAL
	return p
}

// hashItems hashes the rows of a heap page or the entries of a B-tree page. It leaves out what
// WAL does not replicate: hint bits, command IDs, dead marks and free space. first is the hash of
// what never changes in the first row.
func hashItems(b []byte, lower, upper int, heap bool) (sum, first uint32) {
	sum = uint32(len(b))
	for at := headerSize; at+4 <= lower; at += 4 {
		id := order.Uint32(b[at:])
		start, flags, end := int(id&0x7FFF), id>>15&3, int(id&0x7FFF+id>>17)
		if start < upper || end > len(b) || heap && (flags != itemNormal || end <= start+tupleHoff) {
			continue
		}
		if heap {
			header := b[start:]
			sum = crc32.Update(sum, castagnoli, header[:tupleXIDs])
			if order.Uint16(header[tupleMask:])&xminFrozen == xminFrozen {
				sum++
			}
			start = min(end, start+int(header[tupleHoff]))
			if first == 0 {
				first = crc32.Update(order.Uint32(header), castagnoli, b[start:end])
			}
		}
		sum = crc32.Update(sum+uint32(at), castagnoli, b[start:end])
	}
	return sum, first
}
