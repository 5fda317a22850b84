package relay

import "github.com/holdfast-db/holdfast/internal/postgres/wal"

// Flow holds the relay's decisions. It does no I/O.
type Flow struct {
	// Applied is the position before which the subscriber has committed every transaction.
	// Those commits may be neither flushed nor replicated.
	Applied wal.LSN
	// Durable is the only position that the source hears as flushed.
	Durable wal.LSN

	limited bool
	limit   wal.LSN
}

// Feedback records the subscriber's position and returns the flush position for the source.
func (f *Flow) Feedback(applied wal.LSN) (flushed wal.LSN) {
	f.Applied = max(f.Applied, applied)
	return f.Durable
}

// admits reports whether a transaction whose commit record starts at commit may pass.
func (f *Flow) admits(commit wal.LSN) bool { return !f.limited || commit < f.limit }

// Limit holds back the transactions that commit at or after lsn.
func (f *Flow) Limit(lsn wal.LSN) { f.limited, f.limit = true, lsn }

// Release removes the limit.
func (f *Flow) Release() { f.limited, f.limit = false, 0 }

// Resumable reports whether a slot still holds every transaction that a subscriber lacks.
// durable must come from the subscriber's own WAL history, stored after the commits that it covers.
func Resumable(slotConfirmed, durable wal.LSN) bool { return slotConfirmed <= durable }
