package observed

import (
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

const (
	ReplaySampleInterval = 200 * time.Millisecond
	// replayMemory is the time constant with which the measured replay rate forgets.
	replayMemory = 2 * time.Second
	// replayStale is when a sample, or the last progress of replay, says nothing about the present.
	replayStale = 3 * time.Second
)

// ReplayMeter estimates how long a standby needs to replay the WAL that it has. Only a standby
// that has a backlog shows how fast it can replay, so the rate is that of the present backlog.
type ReplayMeter struct {
	At, MovedAt        time.Time
	received, replayed cluster.LSN
	Behind             bool    // replay has not reached what was received at the previous sample
	bytes, seconds     float64 // replayed while behind, or else in the last interval
}

// Observe adds a sample, unless it follows the previous one too closely.
func (m *ReplayMeter) Observe(now time.Time, received, replayed cluster.LSN) {
	elapsed := now.Sub(m.At)
	switch {
	case m.At.IsZero() || elapsed < 0 || elapsed > replayStale || replayed < m.replayed:
		*m = ReplayMeter{At: now, MovedAt: now, received: received, replayed: replayed}
		return
	case elapsed < ReplaySampleInterval/2:
		return
	}
	behind, kept := replayed < m.received, 0.0
	if behind && m.Behind {
		kept = math.Exp(-elapsed.Seconds() / replayMemory.Seconds())
	}
	if !behind || replayed > m.replayed {
		m.MovedAt = now
	}
	m.bytes, m.seconds = kept*m.bytes+float64(replayed-m.replayed), kept*m.seconds+elapsed.Seconds()
	m.At, m.received, m.replayed, m.Behind = now, received, replayed, behind
}

func (m *ReplayMeter) backlog() int64 { return int64(m.received - min(m.replayed, m.received)) }

// Stalled reports whether replay has stood still for so long that its rate is unknown.
func (m *ReplayMeter) Stalled() bool { return m.At.Sub(m.MovedAt) > replayStale }

// Estimate returns the time that the backlog takes, and false if that is unknown.
func (m *ReplayMeter) Estimate() (time.Duration, bool) {
	backlog := float64(m.backlog())
	switch {
	case m.At.IsZero():
		return 0, false
	case !m.Behind && backlog <= trivialBacklog:
		return 0, true
	case m.bytes < 1 || m.Stalled() || !m.Behind && backlog > m.bytes: // one that kept up shows only a lower bound of its rate
		return 0, false
	}
	return time.Duration(min(backlog/m.bytes*m.seconds, 1e9) * float64(time.Second)), true
}

// slowReplayChecks is how many checks must expect a slow promotion, so that a burst does not count.
const slowReplayChecks = 3

const ReplayStandsStill = "WAL replay stands still, and a promotion would wait for it"

// SlowReplay decides whether a promotion would wait too long. Only an estimate within the limit
// ends that verdict.
type SlowReplay struct {
	checks int // since that estimate
	why    string
}

// Check returns the reason, or "". A small backlog that stands still is none, because a promotion
// ends the query that holds it up.
func (s *SlowReplay) Check(m ReplayMeter, limit time.Duration) string {
	takes, known := m.Estimate()
	if known && takes <= limit {
		*s = SlowReplay{}
		return ""
	}
	switch s.checks++; {
	case s.checks < slowReplayChecks:
	case known && m.MovedAt.Equal(m.At):
		s.why = fmt.Sprintf("WAL replay needs more than %s (replay.max_delay), and a promotion would wait for it", limit)
	case !known && m.backlog() > MaxHeldBacklog(limit):
		s.why = ReplayStandsStill
	}
	return s.why
}

// replayWatch is the local standby's ReplayMeter.
type replayWatch struct {
	mu     sync.Mutex
	meter  ReplayMeter
	heldAt time.Time // when replay was last seen to wait for a query
}

func (w *replayWatch) NoteHeld() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.heldAt = time.Now()
}

// WasHeld reports whether a query holds replay up, or just did.
func (w *replayWatch) WasHeld() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.heldAt) < replayStale
}

func (w *replayWatch) Observe(now time.Time, received, replayed cluster.LSN) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.meter.At) >= ReplaySampleInterval {
		w.meter.Observe(now, received, replayed)
	}
}

// Current returns the zero meter, whose estimate is unknown, if the last sample is stale.
func (w *replayWatch) Current() ReplayMeter {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.meter.At) > replayStale {
		return ReplayMeter{}
	}
	return w.meter
}

// ReplayStatus returns the latest measurements. It does not block.
func (ob *State) ReplayStatus(commitDelay time.Duration) *api.Replay {
	r, meter := &api.Replay{CommitDelay: commitDelay.Seconds()}, ob.Replay.Current()
	if seen, _ := ob.Last(); seen.Running && !seen.Primary {
		if takes, known := meter.Estimate(); known {
			r.Seconds = new(takes.Round(time.Millisecond).Seconds())
		} else if meter.backlog() > 0 && ob.Replay.WasHeld() { // a promotion ends that query
			r.Seconds = new(float64(meter.backlog()) / heldReplayRate)
		}
	}
	return r
}

// trivialBacklog is so little WAL that its replay takes no time worth measuring, in bytes.
const trivialBacklog = 1 << 20

// heldReplayRate is assumed for WAL that a query holds up, whose rate cannot be measured. It is
// in bytes a second, and low enough for replay that reads most pages from disk.
const heldReplayRate = 2 << 20

// MaxHeldBacklog returns how many bytes of WAL queries may hold up, given replay.max_delay.
func MaxHeldBacklog(limit time.Duration) int64 {
	return max(16<<20, int64(limit.Seconds()*heldReplayRate))
}

// ReplayIsHeldSQL selects the startup process, as s, while it waits for a query.
const ReplayIsHeldSQL = `FROM pg_stat_activity s WHERE s.backend_type = 'startup' AND (s.wait_event_type IN ('Lock', 'BufferPin') OR s.wait_event = 'BufferCleanup' OR s.wait_event LIKE 'RecoveryConflict%')`
