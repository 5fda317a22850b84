package xlog

import (
	"bytes"
	"hash/crc32"
	"time"
)

// Resource managers (rmgrlist.h) and their record types.
const (
	rmXLOG       = 0
	rmXact       = 1
	rmCLOG       = 3
	rmDatabase   = 4
	rmTablespace = 5
	rmStandby    = 8
	rmHeap       = 10
	rmCommitTS   = 18
	rmMessage    = 21

	xlogSwitch         = 0x40
	xlogRestorePoint   = 0x70
	databaseDrop14     = 0x10
	databaseDrop       = 0x20
	heapInPlace        = 0x70
	tablespaceCreate   = 0x00
	xactCommit         = 0x00
	xactCommitPrepared = 0x30
	xactHasInfo        = 0x80

	magic15            = 0xD110
	magic17            = 0xD116
	postgresEpochMicro = 946684800e6 // 2000-01-01 in Unix time
)

// Record is a WAL record with a correct CRC.
type Record struct {
	Start, End LSN
	raw        []byte
	magic      uint16
}

// XID is the transaction that wrote the record, or 0.
func (r Record) XID() uint32 { return order.Uint32(r.raw[4:]) }

func (r Record) manager() byte { return r.raw[17] }
func (r Record) kind() byte    { return r.raw[16] & 0xF0 }

// payload returns the main data of a record without block references.
func (r Record) payload() cursor {
	const topXID, origin, longData, shortData = 252, 253, 254, 255
	for c := cursor(r.raw[recordHeader:]); len(c) > 0; {
		switch c[0] {
		case topXID:
			c.skip(5)
		case origin:
			c.skip(3)
		case longData:
			c.skip(5)
			return c
		case shortData:
			c.skip(2)
			return c
		default:
			return nil
		}
	}
	return nil
}

// IsSwitch reports whether the record ends its segment early.
func (r Record) IsSwitch() bool { return r.manager() == rmXLOG && r.kind() == xlogSwitch }

// IsHousekeeping reports whether the record is of a kind that a server writes
// without any client: checkpoints, hint bits, standby snapshots, status pages.
func (r Record) IsHousekeeping() bool {
	switch r.manager() {
	case rmXLOG:
		return r.kind() != xlogSwitch && r.kind() != xlogRestorePoint
	case rmCLOG, rmStandby, rmCommitTS:
		return true
	}
	return false
}

// CommitTime returns the time of a commit record.
func (r Record) CommitTime() (time.Time, bool) {
	if op := r.kind() &^ xactHasInfo; r.manager() != rmXact || op != xactCommit && op != xactCommitPrepared {
		return time.Time{}, false
	}
	c := r.payload()
	if len(c) < 8 {
		return time.Time{}, false
	}
	return time.UnixMicro(int64(order.Uint64(c)) + postgresEpochMicro).UTC(), true
}

// Commits reports whether the record commits xid, which may be a subtransaction
// or a prepared transaction. The layout is that of xl_xact_commit in xact.h.
func (r Record) Commits(xid uint32) bool {
	const database, subxacts, files, invalidations, twoPhase, stats = 1, 2, 4, 8, 16, 256
	if _, ok := r.CommitTime(); !ok {
		return false
	}
	if r.XID() == xid || r.kind()&xactHasInfo == 0 {
		return r.XID() == xid
	}
	c := r.payload()[8:]
	has := c.uint32()
	if has&database != 0 {
		c.skip(8)
	}
	if has&subxacts != 0 {
		for n := c.uint32(); n > 0 && len(c) > 0; n-- {
			if c.uint32() == xid {
				return true
			}
		}
	}
	statSize := uint32(12)
	if r.magic > magic17 {
		statSize = 16
	}
	for _, array := range []struct{ flag, size uint32 }{{files, 12}, {stats, statSize}, {invalidations, 16}} {
		if has&array.flag != 0 {
			c.skip(c.uint32() * array.size)
		}
	}
	return has&twoPhase != 0 && c.uint32() == xid
}

// DropsDatabase reports whether replay of the record deletes a database's files.
func (r Record) DropsDatabase() bool {
	if r.magic < magic15 {
		return r.manager() == rmDatabase && r.kind() == databaseDrop14
	}
	return r.manager() == rmDatabase && r.kind() == databaseDrop
}

// OverwritesDatabaseRow reports whether the record changes a row of pg_database,
// the only shared catalog that is updated in place. That takes effect without a commit.
func (r Record) OverwritesDatabaseRow() bool {
	const hasImage, hasHole, compressed14, compressed, globalTablespace = 0x10, 0x01, 0x02, 0x1C, 1664
	c := cursor(r.raw[recordHeader:]) // the first block reference (xlogrecord.h)
	if r.manager() != rmHeap || r.kind() != heapInPlace || len(c) < 9 {
		return false
	}
	flags, image, mask := c[1], c[8], byte(compressed)
	if r.magic < magic15 {
		mask = compressed14
	}
	c.skip(4)
	if flags&hasImage != 0 {
		c.skip(5)
		if image&hasHole != 0 && image&mask != 0 {
			c.skip(2)
		}
	}
	return c.uint32() == globalTablespace
}

// RestorePoint returns the name given to pg_create_restore_point, or "".
func (r Record) RestorePoint() string {
	if r.manager() != rmXLOG || r.kind() != xlogRestorePoint {
		return ""
	}
	return r.payload().stringAt(8)
}

// MessagePrefix returns the prefix given to pg_logical_emit_message, or "".
func (r Record) MessagePrefix() string {
	if r.manager() != rmMessage {
		return ""
	}
	return r.payload().stringAt(24)
}

// Patch is the new value of one byte of WAL.
type Patch struct {
	At    LSN
	Value byte
}

// InPlaceTablespace returns, for a CREATE TABLESPACE record, the patches that
// empty its location. Replay then creates the tablespace inside pg_tblspc and
// not at the original path, which a live server may be using.
func (r Record) InPlaceTablespace(segmentSize LSN) (oid uint32, patches []Patch) {
	if r.manager() != rmTablespace || r.kind() != tablespaceCreate {
		return 0, nil
	}
	location := r.payload()
	if oid = location.uint32(); len(location) == 0 {
		return 0, nil
	}
	raw := bytes.Clone(r.raw)
	raw[len(raw)-len(location)] = 0
	order.PutUint32(raw[crcOffset:], crc32.Update(crc32.Checksum(raw[recordHeader:], castagnoli), castagnoli, raw[:crcOffset]))
	at := r.Start
	for i, b := range raw {
		if at%PageSize == 0 {
			at += LSN(pageHeaderSize(at, segmentSize))
		}
		if b != r.raw[i] {
			patches = append(patches, Patch{at, b})
		}
		at++
	}
	return oid, patches
}

// cursor reads fields of a payload. Past the end it yields zero values.
type cursor []byte

func (c *cursor) skip(n uint32) { *c = (*c)[min(n, uint32(len(*c))):] }

func (c *cursor) uint32() (v uint32) {
	if len(*c) >= 4 {
		v = order.Uint32(*c)
	}
	c.skip(4)
	return v
}

func (c cursor) stringAt(offset uint32) string {
	c.skip(offset)
	text, _, _ := bytes.Cut(c, []byte{0})
	return string(text)
}
