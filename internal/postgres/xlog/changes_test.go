package xlog

import (
	"bytes"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

var testRelation = Relation{DefaultTablespace, 5, 16384}

func words(values ...uint32) (b []byte) {
	for _, v := range values {
		b = order.AppendUint32(b, v)
	}
	return b
}

// reference returns the header of a block reference of testRelation. Only the first names the relation.
func reference(id, fork byte, block uint32) []byte {
	if id > 0 {
		return append([]byte{id, fork | 0x80, 0, 0}, words(block)...)
	}
	return append([]byte{id, fork, 0, 0}, words(DefaultTablespace, 5, 16384, block)...)
}

// collect returns the first error of Add.
func (b *builder) collect(c *Changes) (err error) {
	_ = wal.NewScanner(0, testSegment).Scan(b.data, func(r wal.Record) {
		if err == nil {
			err = c.Add(Record{r})
		}
	})
	return err
}

func TestChangesAgainstAModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const blocks = 300
		block := rapid.Uint32Range(0, blocks+10)
		var b builder
		changed, allFrom := map[uint32]bool{}, uint32(blocks)
		for _, kind := range rapid.SliceOfN(rapid.IntRange(0, 40), 0, 12).Draw(t, "kinds") {
			switch first, second := block.Draw(t, "first"), block.Draw(t, "second"); kind {
			case 0:
				b.add(rmStorage, storageCreate, words(DefaultTablespace, 5, 16384, 0))
				allFrom = 0
			case 1: // with a database and two subtransactions
				b.add(rmXact, xactAbort|xactHasInfo, words(0, 0, hasDatabase|hasSubxacts|hasFiles, 5, DefaultTablespace, 2, 8, 9, 2, 1, 1, 1, DefaultTablespace, 5, 16384))
				allFrom = 0
			case 2:
				b.add(rmDatabase, databaseCopy, words(5, DefaultTablespace, 1, DefaultTablespace))
				allFrom = 0
			case 3, 4, 5, 6:
				b.add(rmStorage, storageTruncate, words(first, DefaultTablespace, 5, 16384, 7))
				allFrom = min(allFrom, first)
			default: // the first is in the visibility map
				b.addBody(rmHeap, 0, slices.Concat(reference(0, 2, first), reference(1, 0, second), reference(2, 0, second/2)))
				changed[second], changed[second/2] = true, true
			}
		}
		var c Changes
		c.Watch(testRelation, blocks)
		if err := b.collect(&c); err != nil {
			t.Fatal(err)
		}
		for from := range uint32(blocks + 10) {
			want := from
			for want < allFrom && !changed[want] {
				want++
			}
			if got := c.Next(testRelation, from); got != want {
				t.Fatalf("the next change from block %d is at %d, want %d", from, got, want)
			}
		}
	})
}

func TestChangesRefuseWhatTheyCannotTell(t *testing.T) {
	const extension, changesFiles = 128, 0x01
	for name, add := range map[string]func(*builder){
		"an extension's record":    func(b *builder) { b.add(extension, 0, nil) },
		"a new change of files":    func(b *builder) { b.add(rmHeap, changesFiles, nil) },
		"a new kind for storage":   func(b *builder) { b.add(rmStorage, 0x30, make([]byte, 40)) },
		"a new kind for databases": func(b *builder) { b.add(rmDatabase, 0x30, make([]byte, 40)) },
		"a new kind for the WAL":   func(b *builder) { b.add(rmXLOG, 0xF0, nil) },
		"wal_level minimal":        func(b *builder) { b.add(rmXLOG, xlogParameterChange, words(100, 8, 0, 0, 64, 0, 0)) },
		"a new header":             func(b *builder) { b.addBody(rmHeap, 0, []byte{251, 0, 0, 0, 0}) },
		"a cut list of drops":      func(b *builder) { b.add(rmXact, xactHasInfo, words(0, 0, hasFiles, math.MaxUint32, 1, 1, 1)) },
	} {
		var b builder
		add(&b)
		if b.collect(&Changes{}) == nil {
			t.Errorf("%s was accepted", name)
		}
	}
}

func FuzzRows(f *testing.F) {
	f.Add(byte(rmHeap), byte(heapUpdate), slices.Concat(reference(0, 0, 3), []byte{shortData, 14}, bytes.Repeat([]byte{0x60}, 14)), byte(compressedPGLZ))
	f.Add(byte(rmHeap2), byte(heapMultiInsert), slices.Concat(reference(0, 0, 3), []byte{shortData, 6, 0, 0, 9, 0, 1, 0}), byte(compressedLZ4))
	f.Add(byte(rmSequence), byte(0), slices.Concat(reference(0, 0, 0), []byte{shortData, 60}, bytes.Repeat([]byte{24}, 60)), byte(0))
	f.Fuzz(func(t *testing.T, manager, kind byte, body []byte, compression byte) {
		var b builder
		b.addBody(manager, kind, body)
		_ = wal.NewScanner(0, testSegment).Scan(b.data, func(record wal.Record) {
			var c Contents
			if r := (Record{record}); len(r.Ends().XIDs) == 0 && c.Read(r) == nil {
				Rows{}.Apply(&c, func(Relation) bool { return true }, func(Relation, []byte) {})
				SequenceLogs{}.Add(r)
			}
		})
		page := imageHeader{compression: compression, holeOffset: int(kind), holeLength: max(PageSize-len(body), 0)}.page(body)
		if page != nil && len(page) != PageSize {
			t.Errorf("a page of %d bytes", len(page))
		}
		itemsOf(page, func(uint16, []byte) {})
	})
}

func FuzzChanges(f *testing.F) {
	f.Add(byte(rmHeap), byte(0), slices.Concat(reference(0, 0, 3), reference(1, 0, 70)))
	f.Add(byte(rmXact), byte(xactHasInfo), append([]byte{shortData, 40}, bytes.Repeat([]byte{0xFF}, 40)...))
	f.Add(byte(rmStorage), byte(storageTruncate), append([]byte{shortData, 20}, words(9, DefaultTablespace, 5, 16384, 7)...))
	f.Fuzz(func(t *testing.T, manager, kind byte, body []byte) {
		var b builder
		b.addBody(manager, kind, body)
		var c Changes
		c.Watch(testRelation, 100)
		_ = b.collect(&c)
		if next := c.Next(testRelation, 50); next < 50 || next > 100 {
			t.Errorf("the next change from block 50 of 100 is at %d", next)
		}
	})
}
