package wal

import (
	"bytes"
	"fmt"
	"hash/crc32"
)

// The record header of PostgreSQL's xlogrecord.h, which is the same in versions 13 to 19. The
// record's total length comes first.
const (
	xidOffset     = 4
	prevOffset    = 8
	infoOffset    = 16
	managerOffset = 17
	crcOffset     = 20
	headerSize    = 24

	maxRecord = 1 << 30

	rmXLOG     = 0
	xlogSwitch = 0x40
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Record is a complete WAL record with a correct checksum. Package xlog interprets its contents.
type Record struct {
	Start, End LSN
	Magic      uint16 // of its pages, which identifies the server's major version
	raw        []byte
}

// XID is the transaction that wrote the record, or 0.
func (r Record) XID() uint32 { return order.Uint32(r.raw[xidOffset:]) }

// Manager is the record's resource manager (rmgrlist.h).
func (r Record) Manager() byte { return r.raw[managerOffset] }

// Kind is the record's type within its resource manager.
func (r Record) Kind() byte { return r.raw[infoOffset] & 0xF0 }

// ChangesFiles reports whether the record declares that its replay changes relation files other
// than through block references (XLR_SPECIAL_REL_UPDATE).
func (r Record) ChangesFiles() bool { return r.raw[infoOffset]&0x01 != 0 }

// BodyLength is the length of the whole body.
func (r Record) BodyLength() int { return int(order.Uint32(r.raw)) - headerSize }

// Body returns the bytes after the header. Of a larger record, it has about the first megabyte.
func (r Record) Body() []byte { return r.raw[headerSize:] }

// IsSwitch reports whether the record ends its segment early.
func (r Record) IsSwitch() bool { return r.Manager() == rmXLOG && r.Kind() == xlogSwitch }

// Next returns where the following record begins. A switch record skips the rest of its segment.
func (r Record) Next(segmentSize LSN) LSN {
	if r.IsSwitch() {
		return (r.End + segmentSize - 1).Floor(segmentSize)
	}
	return r.End
}

// Patch is the new value of one byte of WAL.
type Patch struct {
	At    LSN
	Value byte
}

// Patch returns the changes that set one byte of the body and keep the checksum correct. The
// record must be small enough for Body to return all of it.
func (r Record) Patch(offset int, value byte, segmentSize LSN) (patches []Patch) {
	raw := bytes.Clone(r.raw)
	raw[headerSize+offset] = value
	order.PutUint32(raw[crcOffset:], checksum(crc32.Checksum(raw[headerSize:], castagnoli), raw))
	for i, b := range raw {
		if b != r.raw[i] {
			patches = append(patches, Patch{advance(r.Start, uint64(i+1), segmentSize) - 1, b})
		}
	}
	return patches
}

// checksum extends the CRC of a record's body over its header.
func checksum(body uint32, header []byte) uint32 {
	return crc32.Update(body, castagnoli, header[:crcOffset])
}

// assembler joins the pieces of consecutive records and checks them as PostgreSQL's xlogreader.c
// does. Both the file reader and the Scanner use it, so they accept the same records.
type assembler struct {
	keep int // it stores a record's body until raw has this many bytes
	prev LSN // start of the previous record; 0 if unknown

	// These fields describe the current record.
	start    LSN
	total    int  // its length, header included; 0 until that is read and valid
	headerOK bool // all of its header is read and valid
	read     int  // 0 between records
	crc      uint32
	raw      []byte
}

// enter checks that page p follows from the bytes added so far. It reports whether p abandons the
// current record, which a server does when crash recovery finds that record incomplete.
func (a *assembler) enter(p *page) (abandoned bool, err error) {
	switch {
	case a.read == 0 && p.continues():
		return false, fmt.Errorf("unexpected continuation record on page at %s", p.addr)
	case a.read == 0:
	case p.overwrites():
		a.read = 0
		return true, nil
	case !p.continues() || int(p.rest) != a.total-a.read:
		return false, fmt.Errorf("record at %s has no continuation at %s", a.start, p.addr)
	}
	return false, nil
}

// add takes bytes of one page, which begin at the given position, and returns how many belong to
// the current record. That record is complete and correct if add returns no error and a.read is 0.
func (a *assembler) add(at LSN, data []byte) (n int, err error) {
	if a.read == 0 {
		a.start, a.total, a.headerOK, a.crc, a.raw = at, 0, false, 0, a.raw[:0]
	}
	if !a.headerOK {
		n = min(len(data), headerSize-a.read)
		a.raw = append(a.raw, data[:n]...)
		if err := a.checkHeader(); err != nil {
			return 0, err
		}
		a.read += n
		if !a.headerOK {
			return n, nil
		}
	}
	body := data[n:min(len(data), n+a.total-a.read)]
	a.crc = crc32.Update(a.crc, castagnoli, body)
	if len(a.raw) < a.keep {
		a.raw = append(a.raw, body...)
	}
	a.read += len(body)
	if a.read == a.total {
		if checksum(a.crc, a.raw) != order.Uint32(a.raw[crcOffset:]) {
			return 0, fmt.Errorf("record at %s has an incorrect checksum", a.start)
		}
		a.prev, a.read = a.start, 0
	}
	return n + len(body), nil
}

// checkHeader checks as much of the header as has arrived. The length is always on the record's
// first page. The prev-link exposes a stale record in a recycled segment.
func (a *assembler) checkHeader() error {
	if len(a.raw) < xidOffset {
		return nil
	}
	total := order.Uint32(a.raw)
	if total < headerSize || total > maxRecord {
		return fmt.Errorf("invalid record length %d at %s", total, a.start)
	}
	a.total = int(total)
	if len(a.raw) < headerSize {
		return nil
	}
	if link := a.prevLink(); a.prev != 0 && link != a.prev || link >= a.start {
		return fmt.Errorf("record at %s has incorrect prev-link %s", a.start, link)
	}
	a.headerOK = true
	return nil
}

// prevLink returns the start of the previous record according to the current record's header.
func (a *assembler) prevLink() LSN { return LSN(order.Uint64(a.raw[prevOffset:])) }

// record returns the record that add has just completed. Its last byte lies before end.
func (a *assembler) record(end LSN, magic uint16) Record {
	return Record{Start: a.start, End: align(end), Magic: magic, raw: a.raw}
}
