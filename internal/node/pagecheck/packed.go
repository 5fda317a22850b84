package pagecheck

import (
	"encoding/binary"
	"errors"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// Response.Samples begins with packedVersion. Each sample follows as its flags, its number of pages and
// its redo point, and then each page as its State, Logged, LSN, Content and Identity, in little-endian order.
// JSON would take longer than reading the pages.
const (
	packedVersion  = 1
	packedHeadSize = 1 + 1 + 8
	packedPageSize = 1 + 1 + 8 + 4 + 4

	packedBusy   = 1 << 0
	packedFailed = 1 << 1
)

var (
	errPeerCannotRead = errors.New("the peer cannot read the file")
	errPackedSamples  = errors.New("the samples are incomplete, or in an unknown format")
)

func bitIf(set bool, bit byte) byte {
	if set {
		return bit
	}
	return 0
}

// pack keeps what a verdict needs of a peer's samples.
func pack(samples []sample) []byte {
	le, b := binary.LittleEndian, []byte{packedVersion}
	for _, x := range samples {
		b = append(b, bitIf(x.Busy, packedBusy)|bitIf(x.failure != nil, packedFailed), byte(len(x.Pages)))
		b = le.AppendUint64(b, uint64(x.Redo))
		for _, p := range x.Pages {
			b = append(b, byte(p.State), bitIf(p.Logged, 1))
			b = le.AppendUint64(b, uint64(p.LSN))
			b = le.AppendUint32(b, p.Content)
			b = le.AppendUint32(b, p.Identity)
		}
	}
	return b
}

// unpack returns at least one sample, or an error.
func unpack(b []byte) (samples []sample, err error) {
	if len(b) <= 1 || b[0] != packedVersion {
		return nil, errPackedSamples
	}
	le := binary.LittleEndian
	for b = b[1:]; len(b) > 0; {
		if len(b) < packedHeadSize || len(b) < packedHeadSize+int(b[1])*packedPageSize {
			return nil, errPackedSamples
		}
		x := sample{Busy: b[0]&packedBusy != 0, Redo: cluster.LSN(le.Uint64(b[2:]))}
		if b[0]&packedFailed != 0 {
			x.failure = errPeerCannotRead
		}
		x.Pages = make([]api.Page, b[1])
		b = b[packedHeadSize:]
		for i := range x.Pages {
			x.Pages[i] = api.Page{State: api.PageState(b[0]), Logged: b[1] != 0, LSN: cluster.LSN(le.Uint64(b[2:])), Content: le.Uint32(b[10:]), Identity: le.Uint32(b[14:])}
			b = b[packedPageSize:]
		}
		samples = append(samples, x)
	}
	return samples, nil
}
