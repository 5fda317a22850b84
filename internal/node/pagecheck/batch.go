package pagecheck

import (
	"context"
	"fmt"
	"path"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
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
	pages        int                // in newer
	listings     map[string]listing // by directory
}

// listing is the result of dataDir.withSeveralFiles. Among many small files, listing their
// directory once is cheaper than looking for two more names for each.
type listing struct {
	forks  map[api.Fork]bool // nil if it could not be listed
	readAt time.Time
}

// manyChunks is the size of a batch that is worth a listing.
const manyChunks = 16

// isSingleFile reports whether f has had no other file at some time after since.
func (c *sharedSamples) isSingleFile(d dataDir, f api.Fork, since time.Time) bool {
	dir := path.Dir(string(f))
	l := c.listings[dir]
	if !l.readAt.After(since) {
		l = listing{readAt: time.Now()}
		if forks, err := d.withSeveralFiles(dir); err == nil {
			l.forks = forks
		}
		c.listings[dir] = l
	}
	return l.forks != nil && !l.forks[f]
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
	sameHistory := st.Serving && st.Incarnation == c.incarnation && st.Timeline == c.timeline
	if !sameHistory || c.listings == nil {
		c.newer, c.older, c.incarnation, c.timeline = nil, nil, st.Incarnation, st.Timeline
		c.listings = map[string]listing{}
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
	read := func(at Cursor) (chunk, error) {
		if err := at.validate(); err != nil { // a peer may have named it
			return chunk{}, err
		}
		if len(chunks) >= manyChunks && shared.isSingleFile(s.dir, at.Fork, since) {
			return s.dir.readFile(at.Fork, at.Block, checksums, false)
		}
		return s.dir.read(at.Fork, at.Block, checksums, false)
	}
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
				x.chunk, x.failure = read(at)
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
