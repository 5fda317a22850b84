// Package observed holds the last observation of Postgres, so that other parts can read it without polling.
package observed

import (
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
)

// State holds the latest observation of Postgres, so that parts can read it without
// depending on the monitor.
type State struct {
	Progress walProgress
	Replay   replayWatch

	mu         sync.Mutex
	seen       cluster.Postgres
	seenOf     *postmaster.Server
	promotedAt time.Time // when RecordPromotion last ran
	wroteAt    time.Time // last epoch row or end of recovery
	answeredAt time.Time // last answered poll
}

// WithLastWAL fills in the last observed WAL positions of the same directory. They are lower
// bounds.
func (ob *State) WithLastWAL(v cluster.Postgres) cluster.Postgres {
	ob.mu.Lock()
	defer ob.mu.Unlock()
	if last := ob.seen; len(v.History) == 0 && last.Exists && last.Incarnation == v.Incarnation {
		v.History, v.End, v.Replayed, v.Replayable, v.ControlTimeline = last.History, last.End, last.Replayed, last.Replayable, last.ControlTimeline
		v.NeedsClone = v.NeedsClone || last.NeedsClone
	}
	return v
}

// RecordPromotion records and returns the state of a just-promoted server, which is known
// without querying it.
func (ob *State) RecordPromotion(s *postmaster.Server, h []cluster.Branch, fork cluster.LSN) cluster.Postgres {
	ob.mu.Lock()
	defer ob.mu.Unlock()
	v := ob.seen
	v.Exists, v.Running, v.Primary, v.AcceptsClients, v.NeedsClone = true, true, true, false, false
	v.Upstream, v.Senders, v.Foreign = "", nil, s != nil && !s.Managed
	v.History, v.ControlTimeline = h, h[len(h)-1].Timeline
	v.End, v.Replayed, v.Replayable, v.SelfPromoted = fork, fork, fork, false
	ob.seen, ob.seenOf = v, s
	ob.promotedAt = time.Now()
	ob.wroteAt = ob.promotedAt // the end of its recovery
	return v
}

// Last returns the latest observation and its server, which is nil if none was running.
func (ob *State) Last() (cluster.Postgres, *postmaster.Server) {
	ob.mu.Lock()
	defer ob.mu.Unlock()
	return ob.seen, ob.seenOf
}

// Record stores the result of a poll of s, which is nil if no server runs, and returns the latest
// observation. It drops a poll that a promotion has overtaken, which may show the former timeline.
func (ob *State) Record(v cluster.Postgres, s *postmaster.Server, began time.Time) cluster.Postgres {
	ob.mu.Lock()
	defer ob.mu.Unlock()
	if !began.Before(ob.promotedAt) {
		ob.seen, ob.seenOf = v, s
	}
	return ob.seen
}

// PromotedSince reports whether a promotion was recorded after t.
func (ob *State) PromotedSince(t time.Time) bool {
	ob.mu.Lock()
	defer ob.mu.Unlock()
	return t.Before(ob.promotedAt)
}

// Amend replaces the latest observation with a more exact one of the same server.
func (ob *State) Amend(v cluster.Postgres) {
	ob.mu.Lock()
	defer ob.mu.Unlock()
	ob.seen = v
}

// RecordWrite notes that the agent has just committed an epoch row.
func (ob *State) RecordWrite() {
	ob.mu.Lock()
	defer ob.mu.Unlock()
	ob.wroteAt = time.Now()
}

// RecordAnswer notes that the server has just answered a poll.
func (ob *State) RecordAnswer() {
	ob.mu.Lock()
	defer ob.mu.Unlock()
	ob.answeredAt = time.Now()
}

// LastActivity returns when the agent last committed, and when a poll was last answered.
func (ob *State) LastActivity() (wroteAt, answeredAt time.Time) {
	ob.mu.Lock()
	defer ob.mu.Unlock()
	return ob.wroteAt, ob.answeredAt
}

// walProgress remembers when the sum of the polled WAL positions last advanced.
type walProgress struct {
	mu       sync.Mutex
	position cluster.LSN
	polledAt time.Time
	after    time.Time // the last advance happened after this
	seenAt   time.Time // and before this
}

// Record stores the result of a poll of s, which is nil if no server runs.
func (w *walProgress) Record(position cluster.LSN, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if position > w.position {
		w.after, w.seenAt = w.polledAt, now
	}
	w.position, w.polledAt = position, now
}

// Advanced reports whether an advance that certainly came after began was seen after reported.
func (w *walProgress) Advanced(began, reported time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.after.After(began) && w.seenAt.After(reported)
}
