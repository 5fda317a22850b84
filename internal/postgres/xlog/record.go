package xlog

import (
	"bytes"
	"encoding/binary"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Resource managers (rmgrlist.h) and their record types.
const (
	rmXLOG       = 0
	rmXact       = 1
	rmStorage    = 2
	rmCLOG       = 3
	rmDatabase   = 4
	rmTablespace = 5
	rmStandby    = 8
	rmHeap       = 10
	rmCommitTS   = 18
	rmMessage    = 21

	xlogRestorePoint   = 0x70
	databaseDrop14     = 0x10
	databaseDrop       = 0x20
	heapInPlace        = 0x70
	tablespaceCreate   = 0x00
	xactCommit         = 0x00
	xactCommitPrepared = 0x30
	xactHasInfo        = 0x80

	postgresEpochMicro = 946684800e6 // 2000-01-01 in Unix time
)

// The IDs of a record's headers other than block references (xlogrecord.h).
const topXID, origin, longData, shortData = 252, 253, 254, 255

// The parts that a commit or an abort may have (xact.h).
const hasDatabase, hasSubxacts, hasFiles, hasInvalidations, hasTwoPhase, hasStats = 1, 2, 4, 8, 16, 256

var order = binary.LittleEndian

// Record gives access to the contents of a WAL record.
type Record struct{ wal.Record }

// payload returns the main data of a record without block references.
func (r Record) payload() cursor {
	for c := cursor(r.Body()); len(c) > 0; {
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

// IsHousekeeping reports whether the record is of a kind that a server writes
// without any client: checkpoints, hint bits, standby snapshots, status pages.
func (r Record) IsHousekeeping() bool {
	switch r.Manager() {
	case rmXLOG:
		return !r.IsSwitch() && r.Kind() != xlogRestorePoint
	case rmCLOG, rmStandby, rmCommitTS:
		return true
	}
	return false
}

// CommitTime returns the time of a commit record.
func (r Record) CommitTime() (time.Time, bool) {
	if op := r.Kind() &^ xactHasInfo; r.Manager() != rmXact || op != xactCommit && op != xactCommitPrepared {
		return time.Time{}, false
	}
	c := r.payload()
	if len(c) < 8 {
		return time.Time{}, false
	}
	return time.UnixMicro(int64(order.Uint64(c)) + postgresEpochMicro).UTC(), true
}

// Commits reports whether the record commits xid, which may be a subtransaction
// or a prepared transaction.
func (r Record) Commits(xid uint32) bool {
	_, commits := r.CommitTime()
	return commits && (r.XID() == xid || slices.Contains(r.Ends().XIDs, xid))
}

// An Ending is what a commit or an abort ends.
type Ending struct {
	XIDs       []uint32 // the transaction, and then its subtransactions that end with it
	DropsFiles bool
}

// Ends returns the zero Ending for other records. The layout is that of xl_xact_commit in xact.h.
func (r Record) Ends() (e Ending) {
	kinds := []byte{xactCommit, xactCommitPrepared, xactAbort, xactAbortPrepared}
	if r.Manager() != rmXact || !slices.Contains(kinds, r.Kind()&^xactHasInfo) {
		return e
	}
	e.XIDs = []uint32{r.XID()}
	if r.Kind()&xactHasInfo == 0 {
		return e
	}
	c := r.payload()
	c.skip(8) // the time
	has := c.uint32()
	if has&hasDatabase != 0 {
		c.skip(8)
	}
	if has&hasSubxacts != 0 {
		for n := c.uint32(); n > 0 && len(c) > 0; n-- {
			e.XIDs = append(e.XIDs, c.uint32())
		}
	}
	statSize := uint32(12)
	if r.Magic > wal.Magic17 {
		statSize = 16
	}
	for _, array := range []struct{ flag, size uint32 }{{hasFiles, 12}, {hasStats, statSize}, {hasInvalidations, 16}} {
		if has&array.flag != 0 {
			c.skip(c.uint32() * array.size)
		}
	}
	if has&hasTwoPhase != 0 {
		e.XIDs[0] = c.uint32()
	}
	e.DropsFiles = has&hasFiles != 0
	return e
}

// NextXID returns, for a list of the running transactions, the ID that the server was to assign next.
func (r Record) NextXID() (xid uint32, ok bool) {
	const standbyRunning = 0x10
	if r.Manager() != rmStandby || r.Kind() != standbyRunning {
		return 0, false
	}
	c := r.payload()
	c.skip(12) // two counts and a flag
	return c.uint32(), true
}

// LocksExclusively reports whether the record makes a standby lock a relation against readers.
func (r Record) LocksExclusively() bool {
	const standbyLock = 0x00
	return r.Manager() == rmStandby && r.Kind() == standbyLock
}

// DropsDatabase reports whether replay of the record deletes a database's files.
func (r Record) DropsDatabase() bool {
	if r.Magic < wal.Magic15 {
		return r.Manager() == rmDatabase && r.Kind() == databaseDrop14
	}
	return r.Manager() == rmDatabase && r.Kind() == databaseDrop
}

// CopiesDatabase reports whether replay of the record copies one database's files to another. Both are
// the same in a move to another tablespace.
func (r Record) CopiesDatabase() (from, to uint32, copies bool) {
	if r.Manager() != rmDatabase || r.Kind() != databaseCopy {
		return 0, 0, false
	}
	data := r.payload()
	to = data.uint32()
	data.skip(4) // its tablespace
	return data.uint32(), to, true
}

// OverwritesDatabaseRow reports whether the record changes a row of pg_database,
// the only shared catalog that is updated in place. That takes effect without a commit.
func (r Record) OverwritesDatabaseRow() bool {
	if r.Manager() != rmHeap || r.Kind() != heapInPlace {
		return false
	}
	shared := false
	err := r.blocks(func(b blockReference) { shared = shared || b.Tablespace == GlobalTablespace })
	return err == nil && shared
}

// RestorePoint returns the name given to pg_create_restore_point, or "".
func (r Record) RestorePoint() string {
	if r.Manager() != rmXLOG || r.Kind() != xlogRestorePoint {
		return ""
	}
	return r.payload().stringAt(8)
}

// MessagePrefix returns the prefix given to pg_logical_emit_message, or "".
func (r Record) MessagePrefix() string {
	if r.Manager() != rmMessage {
		return ""
	}
	return r.payload().stringAt(24)
}

// Message returns the contents given to pg_logical_emit_message, or nil.
func (r Record) Message() []byte {
	prefix := r.MessagePrefix()
	if prefix == "" {
		return nil
	}
	c := r.payload()
	c.skip(24 + uint32(len(prefix)) + 1)
	return c
}

// InPlaceTablespace returns, for a CREATE TABLESPACE record, the patches that
// empty its location. Replay then creates the tablespace inside pg_tblspc and
// not at the original path, which a live server may be using.
func (r Record) InPlaceTablespace(segmentSize LSN) (oid uint32, patches []wal.Patch) {
	if r.Manager() != rmTablespace || r.Kind() != tablespaceCreate {
		return 0, nil
	}
	location := r.payload()
	oid = location.uint32()
	if len(location) == 0 {
		return 0, nil
	}
	return oid, r.Patch(len(r.Body())-len(location), 0, segmentSize)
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

func (c *cursor) uint16() (v uint16) {
	if len(*c) >= 2 {
		v = order.Uint16(*c)
	}
	c.skip(2)
	return v
}

func (c cursor) stringAt(offset uint32) string {
	c.skip(offset)
	text, _, _ := bytes.Cut(c, []byte{0})
	return string(text)
}
