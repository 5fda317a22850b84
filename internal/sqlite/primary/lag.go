package primary

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

const maxSamples = 4096

// sample says that the last commit was at wal from first until last.
type sample struct {
	wal         dbfile.WALPosition
	first, last time.Time
}

// lagTracker compares samples of the local WAL with the uploads read back from the bucket.
type lagTracker struct {
	pending  []sample // not known to be in the bucket, oldest first
	uploaded dbfile.WALPosition
	through  time.Time // every earlier commit is in the bucket
}

// observe records the WAL position at a time. The zero position means that it is unknown.
func (t *lagTracker) observe(wal dbfile.WALPosition, at time.Time) {
	switch n := len(t.pending); {
	case t.uploaded.Includes(wal):
		t.pending, t.through = nil, at
	case n > 0 && t.pending[n-1].wal == wal:
		t.pending[n-1].last = at
	default:
		t.pending = append(t.pending, sample{wal, at, at})
	}
	if len(t.pending) == maxSamples { // merging neighbours can only overstate the lag
		for i := range maxSamples / 2 {
			a, b := t.pending[2*i], t.pending[2*i+1]
			t.pending[i] = sample{b.wal, a.first, b.last}
		}
		t.pending = t.pending[:maxSamples/2]
	}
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
