package xlog

import (
	"bytes"
	"hash/crc32"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

const testSegment = 1 << 20

// builder lays out records as PostgreSQL does. The archive's tests cover real WAL.
type builder struct {
	data []byte
	ends []LSN
}

func (b *builder) pageHeader(flags uint16, rest int) {
	header := make([]byte, pageHeaderSize(LSN(len(b.data)), testSegment))
	order.PutUint16(header[2:], flags)
	order.PutUint64(header[8:], uint64(len(b.data)))
	order.PutUint32(header[16:], uint32(rest))
	b.data = append(b.data, header...)
}

func (b *builder) add(manager, kind byte, payload []byte) {
	raw := append(order.AppendUint32(append(make([]byte, recordHeader), 254), uint32(len(payload))), payload...)
	order.PutUint32(raw, uint32(len(raw)))
	raw[16], raw[17] = kind, manager
	order.PutUint32(raw[crcOffset:], crc32.Checksum(slices.Concat(raw[recordHeader:], raw[:crcOffset]), castagnoli))
	for i, c := range raw {
		if len(b.data)%PageSize == 0 {
			b.pageHeader(uint16(min(i, pageContinues)), len(raw)-i)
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
		from := LSN(rapid.IntRange(0, len(b.data)).Draw(t, "from")).Floor(PageSize)
		s := NewScanner(from, testSegment)
		var got []LSN
		for piece := range slices.Chunk(b.data[from:], rapid.IntRange(1, 9000).Draw(t, "piece")) {
			if err := s.Scan(piece, func(r Record) { got = append(got, r.End) }); err != nil {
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
	b.add(rmMessage, 0, make([]byte, 3*PageSize))
	b.data = b.data[:2*PageSize]
	b.pageHeader(pageOverwrites, 0)
	b.add(rmXLOG, 0, nil)
	for _, from := range []LSN{0, PageSize} {
		var got []LSN
		if err := NewScanner(from, testSegment).Scan(b.data[from:], func(r Record) { got = append(got, r.End) }); err != nil || !slices.Equal(got, b.ends[1:]) {
			t.Errorf("from %s: %v, %v", from, got, err)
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
			err := NewScanner(0, testSegment).Scan(b.data, func(r Record) {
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
		_ = NewScanner(0, testSegment).Scan(append(b.data, payload...), func(r Record) {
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
