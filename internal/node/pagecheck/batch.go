package pagecheck

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

const (
	// A first read is shared with other checks for at most this long, and this many later pages.
	sharedFor   = time.Minute
	sharedPages = 1 << 15
)

// sharedSamples keeps the latest first reads, so that checks that run at the same time read a chunk once.
type sharedSamples struct {
	// mu is held during a read. A check that wants the same chunks then waits for them.
	mu           sync.Mutex
	incarnation  cluster.Incarnation
	timeline     cluster.Timeline
	newer, older map[Cursor]timedSample
	pages        int // in newer
}

type timedSample struct {
	sample
	readAt time.Time
}

func (c *sharedSamples) get(at Cursor, since time.Time) (sample, bool) {
	x, ok := c.newer[at]
	if !ok {
		x, ok = c.older[at]
	}
	return x.sample, ok && x.readAt.After(since)
}

func (c *sharedSamples) put(at Cursor, x timedSample) {
	if c.newer == nil || c.pages >= sharedPages {
		c.older, c.newer, c.pages = c.newer, map[Cursor]timedSample{}, 0
	}
	c.newer[at] = x
	c.pages += readCost(len(x.Pages))
}

// keepFor drops the samples unless they are of this part of the cluster's history.
func (c *sharedSamples) keepFor(st State) {
	if !st.Serving || st.Incarnation != c.incarnation || st.Timeline != c.timeline {
		c.newer, c.older, c.incarnation, c.timeline = nil, nil, st.Incarnation, st.Timeline
	}
}

// sampleBatch returns the samples of the first chunks, at the permitted rate. None was read more than
// maxAge ago. It stops early if the files are much larger than the caller expects.
func (s *Service) sampleBatch(ctx context.Context, chunks []Cursor, rate int64, maxAge time.Duration) ([]sample, error) {
	samples, cost, err := s.readBatch(chunks, 2*batchPages(s.rate(rate)), time.Now().Add(-min(maxAge, sharedFor)))
	if err != nil {
		return nil, err
	}
	busy, err := s.pace(ctx, cost, rate)
	for i := range samples {
		samples[i].Busy = busy
	}
	return samples, err
}

// readBatch also returns the readCost of the chunks that it had to read.
func (s *Service) readBatch(chunks []Cursor, limit int, since time.Time) (samples []sample, cost int, err error) {
	shared := &s.shared
	shared.mu.Lock()
	defer shared.mu.Unlock()
	st, checksums, began := s.State(), s.server().Checksums, time.Now()
	shared.keepFor(st)
	samples = make([]sample, 0, len(chunks))
	err = s.dir.as(func() error {
		control, err := wal.ReadControl(s.DataDir) // before the pages: see sample.Redo
		if err != nil {
			return fmt.Errorf("read the redo point: %w", err)
		}
		for _, at := range chunks {
			x, known := shared.get(at, since)
			if !known {
				x = sample{Redo: control.Redo}
				x.chunk, x.failure = s.readRequested(at, checksums)
				cost += readCost(len(x.Pages))
			}
			if !known && x.failure == nil && st.Serving {
				shared.put(at, timedSample{x, began})
			}
			samples = append(samples, x)
			limit -= readCost(len(x.Pages))
			if limit <= 0 {
				break
			}
		}
		return nil
	})
	return samples, cost, err
}

// readRequested reads a chunk that a peer may have named.
func (s *Service) readRequested(at Cursor, checksums bool) (chunk, error) {
	if err := at.validate(); err != nil {
		return chunk{}, err
	}
	return s.dir.read(at.Fork, at.Block, checksums, false)
}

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
		x.Pages = make([]page, b[1])
		b = b[packedHeadSize:]
		for i := range x.Pages {
			x.Pages[i] = page{State: pageState(b[0]), Logged: b[1] != 0, LSN: cluster.LSN(le.Uint64(b[2:])), Content: le.Uint32(b[10:]), Identity: le.Uint32(b[14:])}
			b = b[packedPageSize:]
		}
		samples = append(samples, x)
	}
	return samples, nil
}
