package pgupgrade

import (
	"encoding/binary"
	"hash/crc32"
	"maps"
	"testing"
)

func originsFile() []byte {
	order := binary.NativeEndian
	file := append(order.AppendUint16(order.AppendUint32(nil, originsMagic), 3), make([]byte, 6)...)
	file = order.AppendUint64(file, 7<<32|0x5000)
	return order.AppendUint32(file, crc32.Checksum(file, crc32.MakeTable(crc32.Castagnoli)))
}

func TestParseOrigins(t *testing.T) {
	if got, err := parseOrigins(originsFile()); err != nil || !maps.Equal(got, map[uint16]uint64{3: 7<<32 | 0x5000}) {
		t.Errorf("got %v, %v", got, err)
	}
	for i := range originsFile() {
		damaged := originsFile()
		damaged[i]++
		for _, file := range [][]byte{damaged, originsFile()[:i]} {
			if _, err := parseOrigins(file); err == nil {
				t.Errorf("accepted %x", file)
			}
		}
	}
}

func FuzzParseOrigins(f *testing.F) {
	f.Add(originsFile())
	f.Fuzz(func(t *testing.T, file []byte) {
		if positions, err := parseOrigins(file); err == nil && len(positions)*originEntrySize > len(file) {
			t.Errorf("%d origins in %d bytes", len(positions), len(file))
		}
	})
}
