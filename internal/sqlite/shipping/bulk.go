package shipping

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
)

const (
	minBulk, firstBulk, maxBulk = 8 << 10, 32 << 10, 256 << 10
	// bulkDelay is how much longer than on an idle link a ping may take because of files.
	bulkDelay = 40 * time.Millisecond
)

// bulkWindow is how many unconfirmed bytes may be ahead of a file's record. It follows the delay of the pings,
// so that files use what the link can carry, and keep neither a commit nor a ping waiting.
type bulkWindow struct {
	bytes   int
	wasFull bool // a record has waited since the last ping

	ping    failover.Instant // the last one that was answered
	fastest time.Duration
}

// admits reports whether a record may follow so many bytes. That of a small file overtakes those of large ones.
func (w *bulkWindow) admits(unconfirmed int, isSmall bool) bool {
	limit := w.bytes
	if isSmall {
		limit *= 2
	}
	w.wasFull = w.wasFull || unconfirmed >= limit
	return unconfirmed < limit
}

// answered takes the time at which an answered ping was sent.
func (w *bulkWindow) answered(ping, now failover.Instant) {
	if ping <= w.ping {
		return
	}
	took := now - ping
	if w.ping == 0 || took < w.fastest {
		w.fastest = took
	}
	switch {
	case !w.wasFull:
	case took > w.fastest+bulkDelay:
		w.bytes = max(w.bytes/2, minBulk)
	default:
		w.bytes = min(w.bytes*3/2, maxBulk)
	}
	w.ping, w.wasFull = ping, false
}
