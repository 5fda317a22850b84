package instance

import (
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

const (
	replaySampleInterval = 200 * time.Millisecond
	// replayMemory is the time constant with which the measured replay rate forgets.
	replayMemory = 2 * time.Second
	// replayStale is when a sample, or the last progress of replay, says nothing about the present.
	replayStale = 3 * time.Second
	// TrivialBacklog is so little WAL that its replay takes no time worth measuring, in bytes.
	TrivialBacklog = 1 << 20
)

// replayMeter estimates how long a standby needs to replay the WAL that it has. Only a standby
// that has a backlog shows how fast it can replay, so the rate is that of the present backlog.
type replayMeter struct {
	at, movedAt        time.Time
	received, replayed cluster.LSN
	behind             bool    // replay has not reached what was received at the previous sample
	bytes, seconds     float64 // replayed while behind, or else in the last interval
}

// observe adds a sample, unless it follows the previous one too closely.
func (m *replayMeter) observe(now time.Time, received, replayed cluster.LSN) {
	elapsed := now.Sub(m.at)
	switch {
	case m.at.IsZero() || elapsed < 0 || elapsed > replayStale || replayed < m.replayed:
		*m = replayMeter{at: now, movedAt: now, received: received, replayed: replayed}
		return
	case elapsed < replaySampleInterval/2:
		return
	}
	behind, kept := replayed < m.received, 0.0
	if behind && m.behind {
		kept = math.Exp(-elapsed.Seconds() / replayMemory.Seconds())
	}
	if !behind || replayed > m.replayed {
		m.movedAt = now
	}
	m.bytes, m.seconds = kept*m.bytes+float64(replayed-m.replayed), kept*m.seconds+elapsed.Seconds()
	m.at, m.received, m.replayed, m.behind = now, received, replayed, behind
}

func (m *replayMeter) backlog() int64 { return int64(m.received - min(m.replayed, m.received)) }

// stalled reports whether replay has stood still for so long that its rate is unknown.
func (m *replayMeter) stalled() bool { return m.at.Sub(m.movedAt) > replayStale }

// estimate returns the time that the backlog takes, and false if that is unknown.
func (m *replayMeter) estimate() (time.Duration, bool) {
	backlog := float64(m.backlog())
	switch {
	case m.at.IsZero():
		return 0, false
	case !m.behind && backlog <= TrivialBacklog:
		return 0, true
	case m.bytes < 1 || m.stalled() || !m.behind && backlog > m.bytes: // one that kept up shows only a lower bound of its rate
		return 0, false
	}
	return time.Duration(min(backlog/m.bytes*m.seconds, 1e9) * float64(time.Second)), true
}

// slowReplayChecks is how many checks must expect a slow promotion, so that a burst does not count.
const slowReplayChecks = 3

const replayStandsStill = "WAL replay stands still, and a promotion would wait for it"

// slowReplay decides whether a promotion would wait too long. Only an estimate within the limit
// ends that verdict.
type slowReplay struct {
	checks int // since that estimate
	why    string
}

// check returns the reason, or "". A small backlog that stands still is none, because a promotion
// ends the query that holds it up.
func (s *slowReplay) check(m replayMeter, limit time.Duration) string {
	takes, known := m.estimate()
	if known && takes <= limit {
		*s = slowReplay{}
		return ""
	}
	switch s.checks++; {
	case s.checks < slowReplayChecks:
	case known && m.movedAt.Equal(m.at):
		s.why = fmt.Sprintf("WAL replay needs more than %s (replay.max_delay), and a promotion would wait for it", limit)
	case !known && m.backlog() > maxHeldBacklog(limit):
		s.why = replayStandsStill
	}
	return s.why
}

// replayWatch is the local standby's replayMeter.
type replayWatch struct {
	mu     sync.Mutex
	meter  replayMeter
	heldAt time.Time // when replay was last seen to wait for a query
}

func (w *replayWatch) noteHeld() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.heldAt = time.Now()
}

// wasHeld reports whether a query holds replay up, or just did.
func (w *replayWatch) wasHeld() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.heldAt) < replayStale
}

func (w *replayWatch) observe(now time.Time, received, replayed cluster.LSN) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.meter.at) >= replaySampleInterval {
		w.meter.observe(now, received, replayed)
	}
}

// current returns the zero meter, whose estimate is unknown, if the last sample is stale.
func (w *replayWatch) current() replayMeter {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.meter.at) > replayStale {
		return replayMeter{}
	}
	return w.meter
}

// Replay describes the WAL that a promotion would wait for.
type Replay struct {
	// Seconds is how long this standby needs to replay what it has. It is nil if that is unknown.
	Seconds *float64 `json:"seconds,omitempty"`
	// CommitDelay is how long this primary delays each commit, so that standbys keep up, in seconds.
	CommitDelay float64 `json:"commit_delay_seconds,omitempty"`
}

// replayStatus returns the latest measurements. It does not block.
func (ob *observations) replayStatus(commitDelay time.Duration) *Replay {
	r, meter := &Replay{CommitDelay: commitDelay.Seconds()}, ob.replay.current()
	if seen, _ := ob.last(); seen.Running && !seen.Primary {
		if takes, known := meter.estimate(); known {
			r.Seconds = new(takes.Round(time.Millisecond).Seconds())
		} else if meter.backlog() > 0 && ob.replay.wasHeld() { // a promotion ends that query
			r.Seconds = new(float64(meter.backlog()) / heldReplayRate)
		}
	}
	return r
}

// heldReplayRate is assumed for WAL that a query holds up, whose rate cannot be measured. It is
// in bytes a second, and low enough for replay that reads most pages from disk.
const heldReplayRate = 2 << 20

// maxHeldBacklog returns how many bytes of WAL queries may hold up, given replay.max_delay.
func maxHeldBacklog(limit time.Duration) int64 {
	return max(16<<20, int64(limit.Seconds()*heldReplayRate))
}

// replayIsHeldSQL selects the startup process, as s, while it waits for a query.
const replayIsHeldSQL = `FROM pg_stat_activity s WHERE s.backend_type = 'startup' AND (s.wait_event_type IN ('Lock', 'BufferPin') OR s.wait_event LIKE 'RecoveryConflict%')`
