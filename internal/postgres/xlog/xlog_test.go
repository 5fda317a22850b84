package xlog

import (
	"bytes"
	"hash/crc32"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// The builder has its own copy of the layout, so that it checks the decoder's.
const (
	testSegment    = 1 << 20
	recordHeader   = 24
	crcOffset      = 20
	pageContinues  = 1
	pageLong       = 2
	pageOverwrites = 8
)

// builder lays out records as PostgreSQL does. The archive's tests cover real WAL.
type builder struct {
	data []byte
	ends []LSN
	prev int // start of the last record
}

func (b *builder) pageHeader(flags uint16, rest int) {
	header := make([]byte, 24)
	if len(b.data)%testSegment == 0 {
		flags |= pageLong
		header = order.AppendUint32(order.AppendUint32(order.AppendUint64(header, 99), testSegment), wal.PageSize)
	}
	order.PutUint16(header, wal.Magic15)
	order.PutUint16(header[2:], flags)
	order.PutUint64(header[8:], uint64(len(b.data)))
	order.PutUint32(header[16:], uint32(rest))
	b.data = append(b.data, header...)
}

func (b *builder) add(manager, kind byte, payload []byte) {
	b.addBody(manager, kind, append(order.AppendUint32([]byte{254}, uint32(len(payload))), payload...))
}

func (b *builder) addBody(manager, kind byte, body []byte) {
	raw := append(make([]byte, recordHeader), body...)
	order.PutUint32(raw, uint32(len(raw)))
	order.PutUint64(raw[8:], uint64(b.prev))
	raw[16], raw[17] = kind, manager
	order.PutUint32(raw[crcOffset:], crc32.Checksum(slices.Concat(raw[recordHeader:], raw[:crcOffset]), crc32.MakeTable(crc32.Castagnoli)))
	for i, c := range raw {
		if len(b.data)%wal.PageSize == 0 {
			b.pageHeader(uint16(min(i, pageContinues)), len(raw)-i)
		}
		if i == 0 {
			b.prev = len(b.data)
		}
		b.data = append(b.data, c)
	}
	b.data = append(b.data, make([]byte, -len(b.data)&7)...)
	b.ends = append(b.ends, LSN(len(b.data)))
}

func TestScanFromAnyPageInAnyPieces(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var b builder
		for _, size := range rapid.SliceOfN(rapid.OneOf(rapid.IntRange(0, 20000), rapid.IntRange(8090, 8140)), 1, 20).Draw(t, "sizes") {
			b.add(rmMessage, 0, make([]byte, size))
		}
		from := LSN(rapid.IntRange(0, len(b.data)).Draw(t, "from")).Floor(wal.PageSize)
		s := wal.NewScanner(from, testSegment)
		var got []LSN
		for piece := range slices.Chunk(b.data[from:], rapid.IntRange(1, 9000).Draw(t, "piece")) {
			if err := s.Scan(piece, func(r wal.Record) { got = append(got, r.End) }); err != nil {
				t.Fatal(err)
			}
		}
		if first, _ := slices.BinarySearch(append([]LSN{0}, b.ends...), from); !slices.Equal(got, b.ends[first:]) {
			t.Fatalf("got %v, want %v", got, b.ends[first:])
		}
	})
}

func TestAbandonedRecord(t *testing.T) {
	var b builder
	b.add(rmMessage, 0, make([]byte, 3*wal.PageSize))
	b.data, b.prev = b.data[:2*wal.PageSize], 0
	b.pageHeader(pageOverwrites, 0)
	b.add(rmXLOG, 0, nil)
	for _, from := range []LSN{0, wal.PageSize} {
		var got []LSN
		if err := wal.NewScanner(from, testSegment).Scan(b.data[from:], func(r wal.Record) { got = append(got, r.End) }); err != nil || !slices.Equal(got, b.ends[1:]) {
			t.Errorf("from %s: %v, %v", from, got, err)
		}
	}
}

// Replay stops at each of these, although every record has a correct checksum.
func TestScanRejectsWhatPostgresRejects(t *testing.T) {
	flip := func(at int, bits byte) func(*builder) { return func(b *builder) { b.data[at] ^= bits } }
	for name, c := range map[string]struct {
		damage  func(*builder)
		records int
	}{
		"stale record":        {func(b *builder) { b.prev -= 8; b.add(rmMessage, 0, nil) }, 2},
		"continuation length": {flip(wal.PageSize+16, 8), 1},
		"continuation flag":   {flip(wal.PageSize+2, pageContinues), 1},
		"magic number":        {flip(wal.PageSize, 1), 1},
		"page address":        {flip(wal.PageSize+10, 1), 1},
		"long header":         {flip(wal.PageSize+2, pageLong), 1},
		"short header":        {flip(2, pageLong), 0},
		"segment size":        {flip(34, 0x30), 0},
		"page size":           {flip(37, 0x60), 0},
	} {
		var b builder
		b.add(rmMessage, 0, nil)
		b.add(rmMessage, 0, make([]byte, wal.PageSize))
		c.damage(&b)
		records := 0
		if err := wal.NewScanner(0, testSegment).Scan(b.data, func(wal.Record) { records++ }); err == nil || records != c.records {
			t.Errorf("%s: %d records, want %d and an error: %v", name, records, c.records, err)
		}
	}
}

func TestTablespacePatchAcrossPages(t *testing.T) {
	for filler := 8060; filler < 8140; filler += 8 {
		var b builder
		b.add(rmMessage, 0, make([]byte, filler))
		b.add(rmTablespace, tablespaceCreate, []byte("\x01\x00\x00\x00/srv\x00"))
		for _, want := range []string{"/srv", ""} {
			var got string
			err := wal.NewScanner(0, testSegment).Scan(b.data, func(record wal.Record) {
				r := Record{record}
				got = r.payload().stringAt(4)
				_, patches := r.InPlaceTablespace(testSegment)
				for _, p := range patches {
					b.data[p.At] = p.Value
				}
			})
			if err != nil || got != want {
				t.Errorf("after %d bytes: location %q, %v", filler, got, err)
			}
		}
	}
}

func TestHistoryOfARecoveryThatStoppedBeforeItsTimeline(t *testing.T) {
	h, err := ParseHistory(3, []byte("1\t0/500\tfailover\n\n2\t0/300\tbefore 2026-01-01\n"))
	if err != nil || h.End(1) != 0x300 || h.End(2) != 0 {
		t.Errorf("%v, %v", h, err)
	}
}

func FuzzScanner(f *testing.F) {
	f.Add(byte(rmXact), byte(xactHasInfo), bytes.Repeat([]byte{0xFF}, 40))
	f.Fuzz(func(t *testing.T, manager, kind byte, payload []byte) {
		var b builder
		b.add(manager, kind, payload)
		seen := 0
		_ = wal.NewScanner(0, testSegment).Scan(append(b.data, payload...), func(record wal.Record) {
			r := Record{record}
			seen++
			_, _, _ = r.Commits(1), r.RestorePoint(), r.MessagePrefix()
			_, _ = r.DropsDatabase(), r.OverwritesDatabaseRow()
			r.InPlaceTablespace(testSegment)
		})
		if seen == 0 {
			t.Error("a valid record was not reported")
		}
		_, _ = ParseHistory(9, payload)
	})
}
