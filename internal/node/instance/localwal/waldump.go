package localwal

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// walRange is a range of WAL on one timeline.
type walRange struct {
	timeline cluster.Timeline
	from, to cluster.LSN
	segSize  wal.LSN
}

// VerifyAhead verifies a standby's WAL in the background when an election is likely. That is the
// slowest step of its election report.
func (wc *Cache) VerifyAhead() {
	v, of := wc.observed.Last()
	if of == nil || of != wc.postmaster.Current() || v.Primary || len(v.History) == 0 || !wc.verifying.CompareAndSwap(false, true) {
		return
	}
	wc.Background.Go(func() {
		defer wc.verifying.Store(false)
		rep, err := wc.Scan(wc.Lifetime, Status{Running: true, Recovering: true, Replayed: v.Replayed, Received: v.End, live: true}, scanOnly)
		if err != nil {
			wc.Log.Debug("cannot verify WAL ahead of election", "error", err)
			return
		}
		// Run without the lock, so that polls continue. verify reports any failure later.
		if read, ok := rangeToVerify(rep); ok {
			if _, err := wc.runWaldump(wc.Lifetime, read); err == nil {
				wc.mu.Lock()
				wc.verified = read
				wc.mu.Unlock()
			}
		}
	})
}

// verify lowers r.Replayable to what pg_waldump can read. The caller holds mu.
func (wc *Cache) verify(ctx context.Context, r *wal.Report) error {
	read, ok := rangeToVerify(*r)
	if d := wc.verified; !ok || d.timeline == read.timeline && d.to == read.to && d.from <= read.from {
		return nil // already verified
	}
	at, err := wc.runWaldump(ctx, read)
	if err == nil {
		wc.verified = read
		return nil
	}
	if at == 0 {
		return err
	}
	wc.Log.Warn("pg_waldump stopped before the end of WAL", "at", wal.Text(at), "found", wal.Text(r.Replayable), "error", err)
	r.Replayable, r.Why = min(r.Replayable, at), err.Error()
	return nil
}

// rangeToVerify returns the range that pg_waldump must read, and whether it is non-empty.
func rangeToVerify(r wal.Report) (read walRange, ok bool) {
	own := r.History[len(r.History)-1]
	read = walRange{own.Timeline, max(r.Start, own.Fork), r.Replayable, wal.LSN(r.SegSize)}
	return read, read.from < read.to
}

// runWaldump reads d. On failure at is the position that pg_waldump names, or 0.
func (wc *Cache) runWaldump(ctx context.Context, d walRange) (at cluster.LSN, err error) {
	// Allow for a read rate as low as 4 MB/s.
	ctx, end := context.WithTimeout(ctx, 10*time.Second+time.Duration((d.to-d.from)>>22)*time.Second)
	defer end()
	_, err = wc.Waldump(ctx, wal.SegmentAt(d.timeline, wal.LSN(d.from), d.segSize), wal.SegmentAt(d.timeline, wal.LSN(d.to-1), d.segSize),
		"--stats", "-s", wal.Text(d.from), "-e", wal.Text(d.to))
	if err == nil {
		return 0, nil
	}
	if ctx.Err() != nil {
		return 0, fmt.Errorf("pg_waldump: %w", context.Cause(ctx))
	}
	if at, ok := waldumpStop(err.Error()); ok {
		return at, err
	}
	return 0, fmt.Errorf("read WAL from %s to %s: %w", wal.Text(d.from), wal.Text(d.to), err)
}

// waldumpStop parses the position from "error in WAL record at 0/3000148: …".
func waldumpStop(said string) (cluster.LSN, bool) {
	_, rest, ok := strings.Cut(said, "error in WAL record at ")
	if !ok {
		return 0, false
	}
	text, _, _ := strings.Cut(rest, ":")
	at, err := ParseLSN(strings.TrimSpace(text))
	return at, err == nil
}
