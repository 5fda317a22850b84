// Package monitor polls Postgres and reports its state to the core.
package monitor

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/access"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/checker"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/replslot"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/standby"
	"github.com/holdfast-db/holdfast/internal/node/instance/syncrep"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Monitor polls Postgres and passes what it sees to the parts that repair drift.
type Monitor struct {
	*pgenv.Env
	from Sources
	to   Listeners

	flushes flushTracker
	details atomic.Pointer[pollDetails] // of the last poll that read them
	zeroed  atomic.Pointer[catalogCheck]

	mu         sync.Mutex
	refusingAt time.Time          // last scan by pollRefusing
	receivedBy *postmaster.Server // last server that received WAL while refusing connections
}

// Sources are the parts that a poll reads.
type Sources struct {
	Postmaster *postmaster.Postmaster
	Sessions   *session.Sessions
	Data       *datadir.Directory
	WALFiles   *localwal.Files
	WALCache   *localwal.Cache
	Upstream   *peer.Upstream
	Checker    *checker.Checker
	Promotions *PromotionWatch
	HasNoXIDs  func(*postmaster.Server) bool
	Space      func() cluster.Space
}

// Listeners are the parts that record a poll, or correct what it finds.
type Listeners struct {
	Observed  *observed.State
	Order     *worker.EventOrder
	Access    *access.Access
	SyncRep   *syncrep.Manager
	Audit     *syncrep.CommitAudit
	Slots     *replslot.Manager
	CatchUp   *catchup.Manager
	Conflicts *standby.ConflictResolver
	LogLine   func(string)                    // may be nil
	Zeroed    func(file string, block uint32) // may be nil
}

// New does no I/O.
func New(en *pgenv.Env, from Sources, to Listeners) *Monitor {
	return &Monitor{Env: en, from: from, to: to}
}

const (
	idleInterval = 100 * time.Millisecond // while nothing changes
	busyInterval = 25 * time.Millisecond  // after an effect or a change
	busyPeriod   = 1500 * time.Millisecond
	fastInterval = 6 * time.Millisecond // while the core waits for a WAL position
)

// Run polls and reports observations until ctx ends.
func (mo *Monitor) Run(ctx context.Context, tell func(cluster.Event)) {
	w := &pollSession{Lease: &session.Lease{}}
	defer w.Drop()
	logs := postmaster.NewLogTail(mo.Env)
	var told cluster.Postgres
	var toldAt, busyTill, logsAt time.Time
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-mo.RequestedPolls():
			busyTill = time.Now().Add(busyPeriod)
		case <-timer.C:
		}
		w.idle = time.Now().After(busyTill)
		if w.filesAt != logsAt {
			logsAt = w.filesAt
			mo.readLog(logs)
		}
		ticket := mo.to.Order.Begin()
		v := mo.pollWith(ctx, w)
		if ctx.Err() != nil {
			return
		}
		now := time.Now()
		fresh := stateChanged(told, v)
		if fresh {
			busyTill = now.Add(busyPeriod)
		}
		rest := idleInterval
		if v.Running && v.Primary { // an exit triggers a poll, and standbys report their own positions
			rest *= 2
		}
		every := pulse.Next(now, rest)
		if now.Before(busyTill) {
			every = busyInterval
			fresh = fresh || positionsChanged(told, v)
		}
		if mo.PollsFast(now) {
			every = fastInterval
		}
		if fresh || now.Sub(toldAt) >= idleInterval-busyInterval {
			if !mo.to.Order.ReportPoll(ticket, func() { tell(cluster.PostgresSeen{Postgres: v}) }) {
				timer.Reset(0)
				continue
			}
			told, toldAt = v, now
		}
		timer.Reset(every)
	}
}

// readLog passes on the new lines of the server log.
func (mo *Monitor) readLog(t *postmaster.LogTail) {
	for _, line := range t.Lines() {
		if mo.to.LogLine != nil {
			mo.to.LogLine(line)
		}
		mo.to.SyncRep.CountCancelled(line)
	}
}

// stateChanged reports whether anything but positions differs.
func stateChanged(a, b cluster.Postgres) bool {
	if a.Exists != b.Exists || a.Incarnation != b.Incarnation || a.Running != b.Running || a.Primary != b.Primary || a.Foreign != b.Foreign ||
		a.AcceptsClients != b.AcceptsClients || a.Upstream != b.Upstream || a.Headroom != b.Headroom || a.Space != b.Space || a.ReloadRejected != b.ReloadRejected ||
		a.NeedsClone != b.NeedsClone || a.ShutdownBlocked != b.ShutdownBlocked || a.WaitsCancelled != b.WaitsCancelled ||
		(a.Replayable < a.End) != (b.Replayable < b.End) {
		return true
	}
	sender := func(x, y cluster.Sender) bool {
		return x.Member == y.Member && x.Named == y.Named && x.Streaming == y.Streaming
	}
	slot := func(x, y cluster.Slot) bool { return x.Name == y.Name && x.Lost == y.Lost }
	return !slices.Equal(a.History, b.History) || !slices.EqualFunc(a.Senders, b.Senders, sender) || !slices.EqualFunc(a.Slots, b.Slots, slot)
}

// positionsChanged reports whether a position differs.
func positionsChanged(a, b cluster.Postgres) bool {
	flush := func(x, y cluster.Sender) bool { return x.Flushed == y.Flushed }
	return a.End != b.End || a.Replayed != b.Replayed || !slices.EqualFunc(a.Senders, b.Senders, flush)
}

// InspectWAL answers with the flushed and verified WAL of the data directory.
func (mo *Monitor) InspectWAL(ctx context.Context) cluster.Done {
	w := mo.acquireSpare(ctx)
	defer mo.from.Sessions.Release(w.Lease)
	seen := mo.pollWith(ctx, w)
	if seen.Running && seen.Primary {
		wait.Sleep(ctx, 25*time.Millisecond) // the core retries until the primary has stopped
	}
	if !seen.Exists || seen.Running && seen.Primary {
		return cluster.Done{OK: true, Postgres: &seen}
	}
	s := localwal.Status{Running: seen.Running}
	if w.Conn != nil {
		var err error
		if s, err = localwal.QueryStandby(ctx, w.Conn); err != nil {
			return cluster.Done{Postgres: &seen, Why: err.Error()}
		}
		if s.Streaming { // WAL must not grow after an election report
			return cluster.Done{Postgres: &seen, Why: "a walreceiver is still streaming"}
		}
	}
	rep, err := mo.from.WALCache.Scan(ctx, s, localwal.ScanVerified)
	if err != nil {
		return cluster.Done{Postgres: &seen, Why: err.Error()}
	}
	applyWALReport(&seen, rep)
	seen.AtLeast = false // the poll may have given up on its own scan
	mo.from.Promotions.annotate(&seen)
	mo.discountInterruptedRewind(&seen)
	seen.Replayed = min(seen.Replayed, rep.End)
	mo.to.Observed.Amend(seen) // polls fall back to this while the server refuses connections
	return cluster.Done{OK: true, Postgres: &seen}
}
