package replicator

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

const (
	maxSamples = 4096

	// A change of largeFrames or more between two samples, such as a migration, may take frameAllowance for each frame.
	largeFrames    = 256
	frameAllowance = 10 * time.Millisecond
	maxAllowance   = 30 * time.Minute
)

// sample says that the last commit was at wal from first until last.
type sample struct {
	wal         dbfile.WALPosition
	first, last time.Time
	large       int64 // frames that large changes have added since the sample before
}

// lagTracker compares samples of the local WAL with the uploads read back from the bucket.
type lagTracker struct {
	pending  []sample // not known to be in the bucket, oldest first
	uploaded dbfile.WALPosition
	through  time.Time // every earlier commit is in the bucket

	end        dbfile.WALPosition // at the last sample
	progressed time.Time          // when a large change last made progress within its allowance
}

// observe records the WAL position at a time. The zero position means that it is unknown.
func (t *lagTracker) observe(wal dbfile.WALPosition, at time.Time) {
	switch n := len(t.pending); {
	case t.uploaded.Includes(wal):
		t.pending, t.through = nil, at
	case n > 0 && t.pending[n-1].wal == wal:
		t.pending[n-1].last = at
	default:
		t.pending = append(t.pending, sample{wal, at, at, t.largeGrowth(wal)})
	}
	t.end = wal
	if len(t.pending) == maxSamples { // merging neighbours can only overstate the lag
		for i := range maxSamples / 2 {
			a, b := t.pending[2*i], t.pending[2*i+1]
			t.pending[i] = sample{b.wal, a.first, b.last, a.large + b.large}
		}
		t.pending = t.pending[:maxSamples/2]
	}
}

// largeGrowth returns the frames that were added since the last sample, or 0 if they are few or unknown.
func (t *lagTracker) largeGrowth(wal dbfile.WALPosition) int64 {
	frames := wal.Frames
	if wal.Salt == t.end.Salt {
		frames -= t.end.Frames
	}
	if t.end.Salt == 0 || frames < largeFrames {
		return 0
	}
	return frames
}

// progress records that an upload or its verification has moved on.
func (t *lagTracker) progress(at time.Time) {
	var frames int64
	for _, s := range t.pending {
		frames += s.large
	}
	if t.lag(at) < min(time.Duration(frames)*frameAllowance, maxAllowance) {
		t.progressed = at
	}
}

// carriesLargeChange reports whether a large change is on its way, and has not stood still for longer than limit.
func (t *lagTracker) carriesLargeChange(at time.Time, limit time.Duration) bool {
	return at.Sub(t.progressed) <= limit
}

// confirm records that the bucket holds the WAL up to a position.
func (t *lagTracker) confirm(uploaded dbfile.WALPosition) {
	t.uploaded = uploaded
	covered := 0
	for i, s := range t.pending {
		if uploaded.Includes(s.wal) {
			covered = i + 1
		} else if s.wal.Salt == uploaded.Salt {
			covered = i // the samples before this one are of earlier WALs
			break
		}
	}
	if covered > 0 {
		t.through, t.pending = t.pending[covered-1].last, t.pending[covered:]
	}
}

// lag is the age of the oldest commit that is not known to be in the bucket.
func (t *lagTracker) lag(at time.Time) time.Duration {
	if len(t.pending) == 0 {
		return 0
	}
	return max(0, at.Sub(t.pending[0].first))
}
