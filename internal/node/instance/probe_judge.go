package instance

import (
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
)

// slowLoginLimit is how long logins may time out on a server that otherwise works.
const slowLoginLimit = 30 * time.Second

// probeOutcome is one probe and what the server did meanwhile.
type probeOutcome struct {
	ok           bool
	began, ended time.Time
	walAdvanced  bool // flushed on a primary, replayed on a standby
	accepting    bool // the postmaster ran
}

// probeJudge tells a busy server from a hung one when a probe times out. A failover would
// abort the work that keeps the server busy, and clients would repeat it on the next one.
type probeJudge struct {
	patience   time.Duration
	slowLogins time.Duration // spent in login timeouts since the last successful probe
	hungAt     time.Time     // first of the current run of timeouts without progress
}

func (j *probeJudge) healthy(p probeOutcome) bool {
	took := p.ended.Sub(p.began)
	switch {
	case p.ok:
		j.slowLogins, j.hungAt = 0, time.Time{}
		return true
	case took < probeTimeout: // an error, not a timeout
		return false
	}
	busy := p.walAdvanced
	if took >= loginTimeout {
		j.slowLogins += took
		busy = busy && p.accepting && j.slowLogins < slowLoginLimit
	}
	if busy {
		j.hungAt = time.Time{}
		return true
	}
	if j.hungAt.IsZero() {
		j.hungAt = p.ended
	}
	return p.ended.Sub(j.hungAt) < j.patience
}

// postmasterActivity returns a number that changes when the postmaster forks.
func (pb *prober) postmasterActivity() uint64 {
	if s := pb.postmaster.current(); s != nil {
		return proc.PageFaults(s.PID)
	}
	return 0
}

// walProgress remembers when the polled WAL position last advanced.
type walProgress struct {
	mu       sync.Mutex
	position cluster.LSN
	polledAt time.Time
	after    time.Time // the last advance happened after this
}

func (w *walProgress) record(position cluster.LSN, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if position > w.position {
		w.after = w.polledAt
	}
	w.position, w.polledAt = position, now
}

// since reports whether the position has certainly advanced since t.
func (w *walProgress) since(t time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.after.After(t)
}
