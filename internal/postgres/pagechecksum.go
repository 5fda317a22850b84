package postgres

import "encoding/binary"

// checksumSeeds is checksumBaseOffsets of PostgreSQL's checksum_impl.h.
var checksumSeeds = [32]uint32{
	0x5B1F36E9, 0xB8525960, 0x02AB50AA, 0x1DE66D2A,
	0x79FF467A, 0x9BB9F8A3, 0x217E7CD2, 0x83E13D2C,
	0xF8D4474F, 0xE39EB970, 0x42C6AE16, 0x993216FA,
	0x7B093B5D, 0x98DAFF3C, 0xF718902A, 0x0B1C9CDB,
	0xE58F764B, 0x187636BC, 0x5D7B3BB1, 0xE73DE7DE,
	0x92BEC979, 0xCCA6C0B2, 0x304A0979, 0x85AA43D4,
	0x783125BB, 0x6CA8EAA2, 0xE407EAC6, 0x4B5CFC3E,
	0x9FBF8C76, 0x15CA20BE, 0xF2CA9FD3, 0x959BD756,
}

// PageChecksum is pg_checksum_page: 32 interleaved FNV-1a hashes, mixed with the block number.
func PageChecksum(b []byte, block uint32) uint16 {
	const row = 4 * len(checksumSeeds)
	sums := checksumSeeds
	mix := func(words *[row]byte) {
		for i := range sums {
			x := sums[i] ^ binary.NativeEndian.Uint32(words[4*i:])
			sums[i] = x*16777619 ^ x>>17
		}
	}
	first := [row]byte(b)
	first[8], first[9] = 0, 0 // the stored checksum
	mix(&first)
	for at := row; at < len(b); at += row {
		mix((*[row]byte)(b[at:]))
	}
	mix(&[row]byte{})
	mix(&[row]byte{})
	for _, s := range sums {
		block ^= s
	}
	return uint16(block%65535 + 1)
}
