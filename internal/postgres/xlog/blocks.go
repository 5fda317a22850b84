package xlog

import (
	"errors"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// The tablespaces that are part of the data directory.
const DefaultTablespace, GlobalTablespace = 1663, 1664

// Relation names the files of a table, an index or a sequence. The database of a shared catalog is 0.
type Relation struct{ Tablespace, Database, Number uint32 }

func (c *cursor) relation() Relation { return Relation{c.uint32(), c.uint32(), c.uint32()} }

const relationSize = 12

// blockReference names a page that a record changes.
type blockReference struct {
	Relation
	mainFork bool
	block    uint32
	replaces bool // replay does not read the page's former contents
}

var errMalformed = errors.New("its layout is unknown")

// blocks visits the record's block references. The layout is described in xlogrecord.h.
func (r Record) blocks(visit func(blockReference)) error {
	const (
		maxBlockID                            = 32
		forkMask, hasImage, willInit, sameRel = 0x0F, 0x10, 0x40, 0x80
	)
	c := cursor(r.Body())
	unread := r.BodyLength() - len(c) // of a very large record
	var b blockReference
	data := 0 // the bytes that the headers so far have announced
	for len(c)+unread > data {
		id, ok := c.take(1)
		switch {
		case !ok:
		case id[0] == topXID:
			_, ok = c.take(4)
		case id[0] == origin:
			_, ok = c.take(2)
		case id[0] == shortData && len(c) >= 1:
			data += int(c[0])
			c.skip(1)
		case id[0] == longData && len(c) >= 4:
			data += int(c.uint32())
		case id[0] <= maxBlockID && len(c) >= 3:
			flags := c[0]
			data += int(order.Uint16(c[1:]))
			c.skip(3)
			b.mainFork, b.replaces = flags&forkMask == 0, flags&willInit != 0
			if flags&hasImage != 0 {
				length, applied := c.image(r.Magic)
				data, b.replaces = data+length, b.replaces || applied
			}
			if flags&sameRel == 0 {
				b.Relation = c.relation()
			}
			if len(c) < 4 || b.Relation == (Relation{}) {
				return errMalformed
			}
			b.block = c.uint32()
			if id[0] == 0 || !mutation.IncrementReadsOneBlock.Active() {
				visit(b)
			}
		default:
			ok = false
		}
		if !ok {
			return errMalformed
		}
	}
	if len(c)+unread != data {
		return errMalformed
	}
	return nil
}

// image reads the header of a page image. applied is false for an image that only serves
// wal_consistency_checking.
func (c *cursor) image(magic uint16) (length int, applied bool) {
	const hasHole = 0x01
	apply, compressed := byte(0x02), byte(0x1C)
	if magic < wal.Magic15 {
		apply, compressed = 0x04, 0x02
	}
	header, ok := c.take(5)
	if !ok {
		return 0, false
	}
	info := header[4]
	if info&hasHole != 0 && info&compressed != 0 {
		c.skip(2)
	}
	return int(order.Uint16(header)), info&apply != 0
}

// take returns the next n bytes. If there are fewer, it skips them and returns false.
func (c *cursor) take(n uint64) (cursor, bool) {
	if n > uint64(len(*c)) {
		*c = nil
		return nil, false
	}
	taken := (*c)[:n]
	*c = (*c)[n:]
	return taken, true
}
