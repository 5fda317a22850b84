package xlog

import (
	"errors"
	"fmt"
	"math"
	"math/bits"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

const (
	xlogAssignLSN      = 0xC0 // PostgreSQL 19
	xlogDecodingStatus = 0xF0 // likewise
	storageCreate      = 0x10
	storageTruncate    = 0x20
	databaseCopy       = 0x00
	databaseCreate     = 0x10 // a drop before PostgreSQL 15
	xactAbort          = 0x20
	xactAbortPrepared  = 0x40
)

// Changes collects the blocks of main forks that a range of WAL changes. It takes one bit for each
// block of the watched relations that change. The WAL is no reliable account of the other forks.
type Changes struct {
	// OnlyReplaced leaves out the changes whose replay needs the page's former contents.
	OnlyReplaced bool

	relations map[Relation]*changedBlocks
	databases map[uint32]bool // created, moved or dropped
}

type changedBlocks struct {
	length  uint32 // of the relation, as far as it is watched
	allFrom uint32 // the lowest length that it had
	bitmap  []uint64
}

// Watch makes c collect the changes to the first so many blocks of a relation. Call it before Add.
func (c *Changes) Watch(r Relation, blocks uint32) {
	if c.relations == nil {
		c.relations, c.databases = map[Relation]*changedBlocks{}, map[uint32]bool{}
	}
	if c.relations[r] == nil {
		c.relations[r] = &changedBlocks{allFrom: math.MaxUint32}
	}
	c.relations[r].length = max(c.relations[r].length, blocks)
}

// Next returns the first block of r from this one on that may have changed. Any block that is not
// watched may have.
func (c *Changes) Next(r Relation, block uint32) uint32 {
	changed := c.relations[r]
	if changed == nil || c.databases[r.Database] {
		return block
	}
	all := max(block, min(changed.allFrom, changed.length))
	for at := uint64(block); at < uint64(all) && at/64 < uint64(len(changed.bitmap)); at = at/64*64 + 64 {
		if word := changed.bitmap[at/64] >> (at % 64); word != 0 {
			return min(uint32(at)+uint32(bits.TrailingZeros64(word)), all)
		}
	}
	return all
}

// Add takes the next record. After an error, any block may have changed.
func (c *Changes) Add(r Record) error {
	err := c.addFileChanges(r)
	if err == nil {
		err = r.blocks(c.addBlock)
	}
	if err != nil && !mutation.IncrementIgnoresUnknownWAL.Active() {
		return fmt.Errorf("the WAL record at %s (resource manager %d, type 0x%02X): %w", r.Start, r.Manager(), r.Kind(), err)
	}
	return nil
}

func (c *Changes) addBlock(b blockReference) {
	changed := c.relations[b.Relation]
	if changed == nil || !b.mainFork || b.block >= changed.length || c.OnlyReplaced && !b.replaces {
		return
	}
	if changed.bitmap == nil {
		changed.bitmap = make([]uint64, (uint64(changed.length)+63)/64)
	}
	changed.bitmap[b.block/64] |= 1 << (b.block % 64)
}

// cut records that a relation had at most this many blocks.
func (c *Changes) cut(r Relation, blocks uint32) {
	if changed := c.relations[r]; changed != nil {
		changed.allFrom = min(changed.allFrom, blocks)
	}
}

var (
	errUnknown    = errors.New("its effect is unknown")
	errMinimalWAL = errors.New("it sets wal_level to minimal")
)

// addFileChanges interprets the records that change files without a block reference.
func (c *Changes) addFileChanges(r Record) error {
	manager, kind := r.Manager(), r.Kind()
	switch {
	case r.Magic > wal.Magic19 || manager > rmMessage:
		return errUnknown
	case manager == rmXLOG && r.Magic < wal.Magic19 && (kind == xlogAssignLSN || kind == xlogDecodingStatus):
		return errUnknown
	case r.setsMinimalWAL():
		return errMinimalWAL
	case manager == rmStorage:
		return c.addStorage(r)
	case manager == rmDatabase:
		return c.addDatabase(r)
	case manager == rmXact:
		return c.addDrops(r)
	case r.ChangesFiles():
		return errUnknown
	}
	return nil
}

// addStorage reads xl_smgr_create and xl_smgr_truncate of storage_xlog.h. File numbers are reused,
// so a new relation may have the name of an earlier one.
func (c *Changes) addStorage(r Record) error {
	data := r.payload()
	switch {
	case r.Kind() == storageCreate && len(data) >= relationSize:
		if !mutation.IncrementIgnoresNewFiles.Active() {
			c.cut(data.relation(), 0)
		}
	case r.Kind() == storageTruncate && len(data) >= 4+relationSize+4:
		const mainFork = 0x01
		blocks, relation, forks := data.uint32(), data.relation(), data.uint32()
		if forks&mainFork != 0 && !mutation.IncrementIgnoresTruncation.Active() {
			c.cut(relation, blocks)
		}
	default:
		return errUnknown
	}
	return nil
}

// addDatabase reads the records of dbcommands_xlog.h, which all begin with the database's OID.
func (c *Changes) addDatabase(r Record) error {
	data := r.payload()
	known := r.Kind() == databaseCopy || r.Kind() == databaseCreate || r.DropsDatabase()
	if !known || len(data) < 4 {
		return errUnknown
	}
	if c.databases != nil && !mutation.IncrementIgnoresDatabases.Active() {
		c.databases[data.uint32()] = true
	}
	return nil
}

// addDrops reads the relations that a commit or an abort deletes. A new relation with the same
// number creates its file before it writes its record, which may then lie beyond the range.
func (c *Changes) addDrops(r Record) error {
	switch r.Kind() &^ xactHasInfo {
	case xactCommit, xactCommitPrepared, xactAbort, xactAbortPrepared:
	default:
		return nil
	}
	if r.Kind()&xactHasInfo == 0 {
		return nil
	}
	data := r.payload()
	if len(data) < 12 {
		return errMalformed
	}
	data.skip(8) // the time
	has := data.uint32()
	if has&hasFiles == 0 || mutation.IncrementIgnoresNewFiles.Active() {
		return nil
	}
	if has&hasDatabase != 0 {
		data.skip(8)
	}
	if has&hasSubxacts != 0 {
		data.take(4 * uint64(data.uint32()))
	}
	if len(data) < 4 {
		return errMalformed
	}
	files, ok := data.take(relationSize * uint64(data.uint32()))
	if !ok {
		return errMalformed
	}
	for len(files) > 0 {
		c.cut(files.relation(), 0)
	}
	return nil
}
