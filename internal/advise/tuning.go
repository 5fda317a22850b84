package advise

import (
	"fmt"
	"math"
)

// Each setup is judged as a user who knows it would configure it for the needs.

// tuning holds the settings that the needs decide. The written files use them.
type tuning struct {
	ArchiveTimeoutS int  // archive_timeout
	IntervalMs      int  // of Litestream, holdfast's archive or rqlite's backup
	FastTimers      bool // Patroni's shortest
	TolerationS     int  // until Kubernetes evicts a pod from a dead node; 0 for its default
}

const (
	// segmentUploadMs is allowed for compressing and uploading a WAL segment.
	segmentUploadMs = 2 * second
	// transferMsPerGB is the published time to move a database between locations.
	transferMsPerGB = 21 * second
	// shortTolerationS lets a node miss a few heartbeats more without losing its pods.
	shortTolerationS = 15
)

// allowedLoss is the tightest limit on what the bucket may lack. The limit for
// a host counts if the bucket has the only other copy.
func (n Needs) allowedLoss(onlyCopy bool) float64 {
	limit := math.Inf(1)
	if n.MaxSiteLossMs != nil {
		limit = *n.MaxSiteLossMs
	}
	if onlyCopy && n.MaxLossMs != nil && *n.MaxLossMs > 0 { // no setting reaches 0
		limit = min(limit, *n.MaxLossMs)
	}
	return limit
}

func (n Needs) downtimeUnder(ms float64) bool { return n.MaxDowntimeMs != nil && *n.MaxDowntimeMs < ms }

// within rounds down to a multiple of step, between step and usual.
func within(ms, step, usual float64) int { return int(min(max(math.Floor(ms/step)*step, step), usual)) }

// archivedBySegment sets archive_timeout.
func (s setup) archivedBySegment(n Needs, onlyCopy bool) setup {
	ms := within(n.allowedLoss(onlyCopy)-segmentUploadMs, second, minute)
	s.ArchiveTimeoutS = ms / int(second)
	s.siteLoss = predicted(float64(ms)+segmentUploadMs, fmt.Sprintf("archive_timeout of %d s, and 2 s to upload", s.ArchiveTimeoutS))
	s.requests = perSecond{puts: 2 * second / float64(ms), gets: 2 * second / float64(ms)} // with the tool's checks of its repository
	if onlyCopy {
		s.hostLoss = s.siteLoss
	}
	if ms < int(minute) {
		s.notes = append(s.notes, fmt.Sprintf("Set archive_timeout to %d s. Each timeout closes a 16 MB segment, which compresses well.", s.ArchiveTimeoutS))
	}
	return s
}

// shippedByLitestream sets Litestream's two intervals. Its default of 1 s sends the fewest requests.
func (s setup) shippedByLitestream(n Needs, onlyCopy bool) setup {
	s.IntervalMs = within(n.allowedLoss(onlyCopy)/2, 50, second)
	s.siteLoss = predicted(2*float64(s.IntervalMs), fmt.Sprintf("two Litestream intervals of %s, while the bucket is reachable", duration(float64(s.IntervalMs))))
	s.requests = perSecond{puts: second / float64(s.IntervalMs)}
	if onlyCopy {
		s.hostLoss = s.siteLoss
	}
	return s
}

// backedUpWhole sets the interval of rqlite's backup, which uploads the whole database.
func (s setup) backedUpWhole(n Needs) setup {
	upload := transferMsPerGB * n.SizeGB
	s.IntervalMs = within(n.allowedLoss(false)-upload, second, minute)
	s.siteLoss = predicted(float64(s.IntervalMs)+upload, fmt.Sprintf("a backup every %s, and 21 s per GB to upload", duration(float64(s.IntervalMs))))
	s.requests = perSecond{puts: second / float64(s.IntervalMs)}
	return s
}
