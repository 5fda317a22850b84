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
// It computes eight of them at a time, so that they stay in registers.
func PageChecksum(b []byte, block uint32) uint16 {
	const row, lanes = 4 * len(checksumSeeds), 8
	order := binary.NativeEndian
	for lane := 0; lane < len(checksumSeeds); lane += lanes {
		seeds := checksumSeeds[lane:][:lanes]
		s0, s1, s2, s3, s4, s5, s6, s7 := seeds[0], seeds[1], seeds[2], seeds[3], seeds[4], seeds[5], seeds[6], seeds[7]
		if lane == 0 {
			s2 ^= order.Uint32([]byte{b[8], b[9], 0, 0}) // cancels the stored checksum
		}
		for at := 4 * lane; at < len(b); at += row {
			w := (*[4 * lanes]byte)(b[at:])
			s0, s1 = mix(s0^order.Uint32(w[0:])), mix(s1^order.Uint32(w[4:]))
			s2, s3 = mix(s2^order.Uint32(w[8:])), mix(s3^order.Uint32(w[12:]))
			s4, s5 = mix(s4^order.Uint32(w[16:])), mix(s5^order.Uint32(w[20:]))
			s6, s7 = mix(s6^order.Uint32(w[24:])), mix(s7^order.Uint32(w[28:]))
		}
		for _, s := range [lanes]uint32{s0, s1, s2, s3, s4, s5, s6, s7} {
			block ^= mix(mix(s)) // two rounds of zeros
		}
	}
	return uint16(block%65535 + 1)
}

func mix(x uint32) uint32 { return x*16777619 ^ x>>17 }
