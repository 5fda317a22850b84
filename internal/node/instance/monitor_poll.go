package instance

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// pollTimeout bounds a poll of a running server. The queries read only shared memory, so a
// hung disk does not block them. It is generous because a timeout forces a reconnect.
const pollTimeout = 5 * time.Second

// poll observes the instance on a new connection.
func (mo *monitor) poll(ctx context.Context) cluster.Postgres {
	w := &pollSession{lease: &lease{}}
	defer w.drop()
	return mo.pollWith(ctx, w)
}

// pollOnSpare observes the instance on the spare connection, which is quicker during a failover.
func (mo *monitor) pollOnSpare(ctx context.Context) cluster.Postgres {
	w := mo.acquireSpare(ctx)
	defer mo.sessions.release(w.lease)
	return mo.pollWith(ctx, w)
}

// acquireSpare returns the spare connection with the details of the last poll. The caller must release it.
func (mo *monitor) acquireSpare(ctx context.Context) *pollSession {
	w := &pollSession{lease: mo.sessions.acquire(ctx)}
	if last := mo.details.Load(); last != nil && last.of == mo.postmaster.current() {
		w.details, w.detailsAt = *last, time.Now() // run keeps them fresh
	}
	return w
}

// pollWith observes the instance through w and records the result.
func (mo *monitor) pollWith(ctx context.Context, w *pollSession) cluster.Postgres {
	if mo.converting.Load() {
		last, _ := mo.observed.last()
		return last
	}
	mo.postmaster.discover()
	s := mo.postmaster.current()
	v, known := mo.data.status.view(s == nil || w.filesDue(time.Now()))
	if !known {
		if s == nil {
			return cluster.Postgres{Exists: true} // no history means that the state is unknown
		}
		v.Incarnation = mo.data.currentIncarnation() // assume that the running server uses the recorded directory
	}
	if s == nil {
		w.drop()
		v = mo.pollStopped(ctx, v)
	} else {
		v = mo.pollRunning(ctx, w, s, v)
	}
	v.Made, v.ShutdownBlocked, v.WaitsCancelled = mo.data.currentIncarnation(), mo.postmaster.stopBlockers(), mo.syncRep.cancelledWaits()
	v.AcceptsClients = v.Running && v.Primary && !v.Foreign && mo.access.acceptsWrites(s)
	short := mo.data.status.shortage()
	v.DiskFull, v.NoSpace, v.NoXIDs = short.full, short.none, s != nil && s.noXIDs.Load()
	mo.checker.annotate(&v, s)
	mo.promotions.annotate(&v)
	mo.observed.record(v, s)
	return v
}

// pollRunning queries a running server, and falls back to the last observation if it does not
// answer.
func (mo *monitor) pollRunning(ctx context.Context, w *pollSession, s *server, v cluster.Postgres) (seen cluster.Postgres) {
	v.Running, v.Foreign, v.Exists = true, !s.managed, true
	ctx, cancel := context.WithTimeout(ctx, mo.patiently(pollTimeout))
	defer cancel()
	ctx, end := untilExit(ctx, s)
	defer end()
	err := mo.queryServer(ctx, w, s, &v)
	if err == nil {
		return v
	}
	w.drop()
	defer func() {
		seen.NeedsClone = seen.NeedsClone || !seen.Primary && (mo.upstream.lacksWAL() || lockedOut(err) && mo.hasZeroedCatalog(s))
	}()
	last, of := mo.observed.last()
	closed := sqlState(err) == cannotConnectNow && !v.Primary && (of != s || !last.Primary)
	if closed && of == s {
		if now, ok := mo.pollRefusing(ctx, s, last); ok {
			last = now
		}
	}
	if of == s {
		last.Running, last.Foreign, last.Incarnation, last.Headroom = true, v.Foreign, v.Incarnation, v.Headroom
		last.Senders, last.SendersUnknown = nil, last.Primary
		return last
	}
	// This server has never answered, so use the data directory.
	v = mo.observed.withLastWAL(mo.data.status.stopped(v))
	if len(v.History) == 0 && !v.Primary { // started by an earlier agent process
		v, _ = mo.pollRefusing(ctx, s, v)
	}
	return v
}

// clientCountInterval limits the most expensive query of a poll.
const clientCountInterval = 50 * time.Millisecond

// clientCountDue reports whether to look for clients that the access mode does not allow.
func (mo *monitor) clientCountDue(w *pollSession, s *server, now time.Time) bool {
	last, of := mo.observed.last()
	allowed := of == s && mo.access.currentMode().admitsClients(last.Primary)
	if allowed || !s.managed || now.Sub(w.countAt) < clientCountInterval {
		return false
	}
	w.countAt = now
	return true
}

func (mo *monitor) queryServer(ctx context.Context, w *pollSession, s *server, v *cluster.Postgres) error {
	if w.of != s {
		w.drop()
		w.of = s
	}
	if w.conn == nil {
		c, err := mo.sessions.connect(ctx)
		if err != nil {
			return err
		}
		w.conn = c
	}
	a, err := w.query(ctx, mo.clientCountDue(w, s, time.Now()))
	if err != nil {
		return err
	}
	mo.observed.recordAnswer()
	mo.observed.progress.record(cluster.LSN(a.flushed)+a.standby.received+a.standby.replayed, time.Now())
	v.Primary = a.primary
	if time.Since(w.detailsAt) > time.Second || w.details.of != s {
		if err := mo.pollDetails(ctx, w, s, v.Primary); err != nil {
			return err
		}
	}
	v.Slots, v.ReloadRejected = w.details.slots, w.details.rejected
	rejected, err := mo.access.checkRules(ctx, w.conn, s)
	if err != nil {
		return err
	}
	v.ReloadRejected = v.ReloadRejected || rejected
	mo.access.enforce(s, v.Primary, a.clients)
	mo.syncRep.enforce(s, a.ssn, v.Primary)
	if !v.Primary {
		mo.conflicts.resolve(ctx, w.conn, a.standby.serverWAL)
		return mo.pollStandby(ctx, a.standby, v)
	}
	if v.Senders, err = mo.syncRep.checkSenders(ctx, w.conn, a.senders); err != nil {
		return err
	}
	v.End = mo.flushes.end(s, cluster.LSN(a.flushed), v.Senders)
	v.Replayed, v.Replayable = v.End, v.End
	if v.History, err = w.history.of(mo.cfg.DataDir, a.file); err != nil {
		return err
	}
	v.ControlTimeline = v.History[len(v.History)-1].Timeline
	return nil
}

// pollDetails checks what rarely changes: slots and configuration errors.
func (mo *monitor) pollDetails(ctx context.Context, w *pollSession, s *server, primary bool) error {
	slots, err := mo.slots.list(ctx, w.conn, primary)
	if err != nil {
		return err
	}
	if primary {
		mo.audit.refreshIfDue(s)
		mo.catchUp.discard()
		if free, size := mo.data.status.walSpace(); size > 0 {
			mo.slots.dropForSpace(ctx, w.conn, slots, free, size)
		}
	} else {
		mo.slots.advanceOnStandby(ctx, w.conn, slots)
	}
	// Both excluded errors mark a pending restart, which does not reject the reload.
	var rejected bool
	err = w.conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_file_settings WHERE error IS NOT NULL AND error <> 'setting could not be applied'
			AND error NOT LIKE '%without restarting the server')
		OR EXISTS (SELECT FROM pg_hba_file_rules WHERE error IS NOT NULL)`).Scan(&rejected)
	if err != nil {
		return err
	}
	w.details, w.detailsAt = pollDetails{s, slots, rejected}, time.Now()
	mo.details.Store(new(w.details))
	return nil
}

// pollStandby fills in the WAL state of a running standby.
func (mo *monitor) pollStandby(ctx context.Context, x standbyRow, v *cluster.Postgres) error {
	s := x.serverWAL
	if s.streaming {
		v.Upstream, v.Received = mo.upstream.nodeAt(x.host, x.port), cluster.LSN(x.writtenTo)
	}
	v.NeedsClone = mo.upstream.lacksWAL() || mo.data.rewindInterrupted()
	rep, _, err := mo.walCache.scanWithin(ctx, s, diskWait)
	if err != nil {
		return err
	}
	applyWALReport(v, rep)
	mo.discountInterruptedRewind(v)
	v.Replayed = min(s.replayed, v.End)
	mo.observed.replay.observe(time.Now(), v.End, v.Replayed)
	v.Inconsistent = false // an inconsistent standby refuses connections
	return nil
}

// pollRefusing reads the WAL files of a standby that refuses connections. It can stay in that
// state, still streaming, while a transaction with many subtransactions is open.
func (mo *monitor) pollRefusing(ctx context.Context, of *server, v cluster.Postgres) (cluster.Postgres, bool) {
	mo.mu.Lock()
	rep, at, written := mo.walCache.lastPolled(), mo.refusingAt, mo.receivedBy
	mo.mu.Unlock()
	if time.Since(at) < refusingScanInterval {
		return v, false
	}
	s := serverWAL{running: true, written: len(mo.postmaster.receivers()) > 0}
	if mo.upstream.fed.Swap(false) || s.written {
		written = of
	}
	if len(v.History) > 0 && written != of {
		return v, false // no new WAL was received
	}
	if written == of && (len(v.History) == 0 || slices.Equal(v.History, rep.History)) {
		s.replayed = rep.Last // resume from the previous scan
	}
	rep, fresh, err := mo.walCache.scanWithin(ctx, s, time.Second) // not urgent, and the scan may be long
	mo.mu.Lock()
	mo.refusingAt, mo.receivedBy = time.Now(), written
	mo.mu.Unlock()
	if err != nil || !fresh {
		return v, false
	}
	applyWALReport(&v, rep)
	if s.written || len(mo.postmaster.receivers()) > 0 {
		v.End = v.Replayable // the tail may be partly written
	}
	mo.discountInterruptedRewind(&v)
	v.NeedsClone = mo.upstream.lacksWAL() || mo.data.rewindInterrupted() || mo.walFiles.consistencyUnreachable(rep)
	v.Replayed = min(rep.Redo, rep.Replayable)
	return v, true
}

// refusingScanInterval is the minimum time between those reads.
const refusingScanInterval = 200 * time.Millisecond

// pollStopped fills in the WAL state of a stopped data directory.
func (mo *monitor) pollStopped(ctx context.Context, v cluster.Postgres) cluster.Postgres {
	if !v.Exists {
		v.NeedsClone = true
		return v
	}
	v = mo.data.status.stopped(v)
	v.NeedsClone = mo.upstream.lacksWAL() || mo.data.rewindInterrupted()
	rep, fresh, err := mo.walCache.scanWithin(ctx, serverWAL{}, diskWait)
	if err != nil && fresh && !v.Primary && !mo.data.rewindInterrupted() && mo.data.lostControlFile() {
		return cluster.Postgres{NeedsClone: true, Headroom: v.Headroom} // it can neither start nor say what it holds
	}
	if err != nil || !fresh {
		mo.log.Debug("cannot read WAL of stopped server", "error", err)
		v = mo.observed.withLastWAL(v)
		v.AtLeast = !fresh
		mo.discountInterruptedRewind(&v)
		return v
	}
	applyWALReport(&v, rep)
	mo.discountInterruptedRewind(&v)
	v.NeedsClone = v.NeedsClone || mo.walFiles.consistencyUnreachable(rep)
	v.Replayed = rep.Replayable
	if v.Primary {
		return v
	}
	v.Replayed = min(rep.Redo, rep.Replayable)
	return v
}

// discountInterruptedRewind marks nothing as replayable after an interrupted rewind: the WAL
// may seen intact, but the pages come from two servers.
func (mo *monitor) discountInterruptedRewind(v *cluster.Postgres) {
	if mo.data.rewindInterrupted() {
		v.Replayable = 0
	}
}

// applyWALReport copies a WAL scan into an observation.
func applyWALReport(v *cluster.Postgres, rep wal.Report) {
	v.History, v.End, v.Replayable, v.ControlTimeline = rep.History, rep.End, rep.Replayable, rep.Timeline
	v.Inconsistent = rep.MinRecovery > rep.End
}

// hasZeroedCatalog reports whether a standby refuses logins because of damage. The page check
// cannot find that out, since it needs a login.
func (mo *monitor) hasZeroedCatalog(s *server) bool {
	if s.zeroed.Load() == nil {
		z, zeroed := errors.AsType[zeroedError](checkSharedCatalogs(mo.cfg.DataDir))
		if s.zeroed.Store(&zeroed); zeroed {
			mo.log.Error("this standby needs a rebuild", "error", z)
			if mo.zeroed != nil {
				mo.zeroed(z.file, z.block)
			}
		}
	}
	return *s.zeroed.Load()
}
