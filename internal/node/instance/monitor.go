package instance

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// monitor polls Postgres and passes what it sees to the parts that repair drift.
type monitor struct {
	*env
	promotions *promotionWatch
	checker    *checker
	observed   *observations
	walFiles   *walFiles
	upstream   *upstreamState
	data       *dataDirectory
	postmaster *postmaster
	sessions   *sessions
	access     *clientAccess
	walCache   *walCache
	syncRep    *syncReplication
	audit      *commitAudit
	slots      *slotManager
	catchUp    *catchUp
	conflicts  *conflictResolver
	logLine    func(string)                    // may be nil
	zeroed     func(file string, block uint32) // may be nil

	order   *eventOrder
	flushes flushTracker
	details atomic.Pointer[pollDetails] // of the last poll that read them

	mu         sync.Mutex
	refusingAt time.Time // last scan by pollRefusing
	receivedBy *server   // last server that received WAL while refusing connections
}

// newMonitor does no I/O.
func newMonitor(en *env, promotions *promotionWatch, ck *checker, seen *observations,
	walFiles *walFiles, upstream *upstreamState, data *dataDirectory, pm *postmaster,
	ss *sessions, clients *clientAccess, walCache *walCache, sr *syncReplication,
	audit *commitAudit, slots *slotManager, catchUp *catchUp, conflicts *conflictResolver,
	order *eventOrder, logLine func(string), zeroed func(file string, block uint32)) *monitor {
	return &monitor{env: en, promotions: promotions, checker: ck, observed: seen, walFiles: walFiles,
		upstream: upstream, data: data, postmaster: pm, sessions: ss, access: clients,
		walCache: walCache, syncRep: sr, audit: audit, slots: slots, catchUp: catchUp,
		conflicts: conflicts, order: order, logLine: logLine, zeroed: zeroed}
}

const (
	idleInterval = 100 * time.Millisecond // while nothing changes
	busyInterval = 25 * time.Millisecond  // after an effect or a change
	busyPeriod   = 1500 * time.Millisecond
	fastInterval = 6 * time.Millisecond // while the core waits for a WAL position
)

// run polls and reports observations until ctx ends.
func (mo *monitor) run(ctx context.Context, tell func(cluster.Event)) {
	w := &pollSession{lease: &lease{}}
	defer w.drop()
	logs := newLogTail(mo.env)
	var told cluster.Postgres
	var toldAt, busyTill, logsAt time.Time
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-mo.requestedPolls():
			busyTill = time.Now().Add(busyPeriod)
		case <-timer.C:
		}
		w.idle = time.Now().After(busyTill)
		if w.filesAt != logsAt {
			logsAt = w.filesAt
			mo.readLog(logs)
		}
		ticket := mo.order.begin()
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
		if mo.pollsFast(now) {
			every = fastInterval
		}
		if fresh || now.Sub(toldAt) >= idleInterval-busyInterval {
			if !mo.order.reportPoll(ticket, func() { tell(cluster.PostgresSeen{Postgres: v}) }) {
				timer.Reset(0)
				continue
			}
			told, toldAt = v, now
		}
		timer.Reset(every)
	}
}

// readLog passes on the new lines of the server log.
func (mo *monitor) readLog(t *logTail) {
	for _, line := range t.lines() {
		if mo.logLine != nil {
			mo.logLine(line)
		}
		mo.syncRep.countCancelled(line)
	}
}

// stateChanged reports whether anything but positions differs.
func stateChanged(a, b cluster.Postgres) bool {
	if a.Exists != b.Exists || a.Incarnation != b.Incarnation || a.Running != b.Running || a.Primary != b.Primary || a.Foreign != b.Foreign ||
		a.AcceptsClients != b.AcceptsClients || a.Upstream != b.Upstream || a.Headroom != b.Headroom || a.ReloadRejected != b.ReloadRejected ||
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
	flush := func(x, y cluster.Sender) bool { return x.Flush == y.Flush }
	return a.End != b.End || a.Replayed != b.Replayed || !slices.EqualFunc(a.Senders, b.Senders, flush)
}

// inspectWAL answers with the flushed and verified WAL of the data directory.
func (mo *monitor) inspectWAL(ctx context.Context) cluster.Done {
	w := mo.acquireSpare(ctx)
	defer mo.sessions.release(w.lease)
	seen := mo.pollWith(ctx, w)
	if seen.Running && seen.Primary {
		wait.Sleep(ctx, 25*time.Millisecond) // the core retries until the primary has stopped
	}
	if !seen.Exists || seen.Running && seen.Primary {
		return cluster.Done{OK: true, Postgres: &seen}
	}
	s := serverWAL{running: seen.Running}
	if w.conn != nil {
		var err error
		if s, err = queryStandby(ctx, w.conn); err != nil {
			return cluster.Done{Postgres: &seen, Why: err.Error()}
		}
		if s.streaming { // WAL must not grow after an election report
			return cluster.Done{Postgres: &seen, Why: "a walreceiver is still streaming"}
		}
	}
	rep, err := mo.walCache.scan(ctx, s, scanVerified)
	if err != nil {
		return cluster.Done{Postgres: &seen, Why: err.Error()}
	}
	applyWALReport(&seen, rep)
	seen.AtLeast = false // the poll may have given up on its own scan
	mo.promotions.annotate(&seen)
	mo.discountInterruptedRewind(&seen)
	seen.Replayed = min(seen.Replayed, rep.End)
	mo.observed.amend(seen) // polls fall back to this while the server refuses connections
	return cluster.Done{OK: true, Postgres: &seen}
}
