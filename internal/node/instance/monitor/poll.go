package monitor

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// pollTimeout bounds a poll of a running server. The queries read only shared memory, so a
// hung disk does not block them. It is generous because a timeout forces a reconnect.
const pollTimeout = 5 * time.Second

// Poll observes the instance on a new connection.
func (mo *Monitor) Poll(ctx context.Context) cluster.Postgres {
	w := &pollSession{Lease: &session.Lease{}}
	defer w.Drop()
	return mo.pollWith(ctx, w)
}

// PollOnSpare observes the instance on the spare connection, which is quicker during a failover.
func (mo *Monitor) PollOnSpare(ctx context.Context) cluster.Postgres {
	w := mo.acquireSpare(ctx)
	defer mo.from.Sessions.Release(w.Lease)
	return mo.pollWith(ctx, w)
}

// acquireSpare returns the spare connection with the details of the last poll. The caller must release it.
func (mo *Monitor) acquireSpare(ctx context.Context) *pollSession {
	w := &pollSession{Lease: mo.from.Sessions.Acquire(ctx)}
	if last := mo.details.Load(); last != nil && last.of == mo.from.Postmaster.Current() {
		w.details, w.detailsAt = *last, time.Now() // run keeps them fresh
	}
	return w
}

// pollWith observes the instance through w and records the result.
func (mo *Monitor) pollWith(ctx context.Context, w *pollSession) cluster.Postgres {
	if mo.Converting() {
		last, _ := mo.to.Observed.Last()
		return last
	}
	began := time.Now()
	mo.from.Postmaster.Discover()
	s := mo.from.Postmaster.Current()
	v, known := mo.from.Data.Status.View(s == nil || w.filesDue(time.Now()))
	if !known {
		if s == nil {
			return cluster.Postgres{Exists: true} // no history means that the state is unknown
		}
		v.Incarnation = mo.from.Data.CurrentIncarnation() // assume that the running server uses the recorded directory
	}
	if s == nil {
		w.Drop()
		v = mo.pollStopped(ctx, v)
	} else {
		v = mo.pollRunning(ctx, w, s, v)
	}
	v.Made, v.ShutdownBlocked, v.WaitsCancelled = mo.from.Data.CurrentIncarnation(), mo.from.Postmaster.StopBlockers(), mo.to.SyncRep.CancelledWaits()
	v.AcceptsClients = v.Running && v.Primary && !v.Foreign && mo.to.Access.AcceptsWrites(s)
	short := mo.from.Data.Status.Shortage()
	v.DiskFull, v.NoSpace, v.Space, v.NoXIDs = short.Full, short.None, mo.from.Space(), mo.from.HasNoXIDs(s)
	mo.from.Checker.Annotate(&v, s)
	if !mo.to.Observed.PromotedSince(began) { // or it would accept the former timeline again
		mo.from.Promotions.annotate(&v)
	}
	return mo.to.Observed.Record(v, s, began)
}

// pollRunning queries a running server, and falls back to the last observation if it does not
// answer.
func (mo *Monitor) pollRunning(ctx context.Context, w *pollSession, s *postmaster.Server, v cluster.Postgres) (seen cluster.Postgres) {
	v.Running, v.Foreign, v.Exists = true, !s.Managed, true
	ctx, cancel := context.WithTimeout(ctx, mo.Patiently(pollTimeout))
	defer cancel()
	ctx, end := postmaster.UntilExit(ctx, s)
	defer end()
	err := mo.queryServer(ctx, w, s, &v)
	if err == nil {
		return v
	}
	w.Drop()
	defer func() {
		seen.NeedsClone = seen.NeedsClone || !seen.Primary && (mo.from.Upstream.LacksWAL() || session.LockedOut(err) && mo.hasZeroedCatalog(s))
	}()
	last, of := mo.to.Observed.Last()
	closed := pgsession.SQLState(err) == session.CannotConnectNow && !v.Primary && (of != s || !last.Primary)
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
	v = mo.to.Observed.WithLastWAL(mo.from.Data.Status.Stopped(v))
	if len(v.History) == 0 && !v.Primary { // started by an earlier agent process
		v, _ = mo.pollRefusing(ctx, s, v)
	}
	v.SendersUnknown = v.Primary
	return v
}

// clientCountInterval limits the most expensive query of a poll.
const clientCountInterval = 50 * time.Millisecond

// clientCountDue reports whether to look for clients that the access mode does not allow.
func (mo *Monitor) clientCountDue(w *pollSession, s *postmaster.Server, now time.Time) bool {
	last, of := mo.to.Observed.Last()
	allowed := of == s && mo.to.Access.CurrentMode().AdmitsClients(last.Primary)
	if allowed || !s.Managed || now.Sub(w.countAt) < clientCountInterval {
		return false
	}
	w.countAt = now
	return true
}

func (mo *Monitor) queryServer(ctx context.Context, w *pollSession, s *postmaster.Server, v *cluster.Postgres) error {
	if w.Of != s {
		w.Drop()
		w.Of = s
	}
	if w.Conn == nil {
		c, err := mo.from.Sessions.Connect(ctx)
		if err != nil {
			return err
		}
		w.Conn = c
	}
	a, err := w.query(ctx, mo.clientCountDue(w, s, time.Now()))
	if err != nil {
		return err
	}
	mo.to.Observed.RecordAnswer()
	mo.to.Observed.Progress.Record(cluster.LSN(a.flushed)+a.standby.Received+a.standby.Replayed, time.Now())
	v.Primary = a.primary
	if time.Since(w.detailsAt) > time.Second || w.details.of != s {
		if err := mo.pollDetails(ctx, w, s, v.Primary); err != nil {
			return err
		}
	}
	v.Slots, v.ReloadRejected = w.details.slots, w.details.rejected
	rejected, err := mo.to.Access.CheckRules(ctx, w.Conn, s)
	if err != nil {
		return err
	}
	v.ReloadRejected = v.ReloadRejected || rejected
	mo.to.Access.Enforce(s, v.Primary, a.clients)
	mo.to.SyncRep.Enforce(s, a.ssn, v.Primary)
	if !v.Primary {
		mo.to.Conflicts.Resolve(ctx, w.Conn, a.standby.Status)
		return mo.pollStandby(ctx, a.standby, v)
	}
	if v.Senders, err = mo.to.SyncRep.CheckSenders(ctx, w.Conn, a.senders); err != nil {
		return err
	}
	v.Flushed = cluster.LSN(a.flushed)
	v.End = mo.flushes.end(s, v.Flushed, v.Senders)
	v.Replayed, v.Replayable = v.End, v.End
	if v.History, err = w.history.of(mo.DataDir, a.file); err != nil {
		return err
	}
	v.ControlTimeline = v.History[len(v.History)-1].Timeline
	return nil
}

// pollDetails checks what rarely changes: slots and configuration errors.
func (mo *Monitor) pollDetails(ctx context.Context, w *pollSession, s *postmaster.Server, primary bool) error {
	slots, err := mo.to.Slots.List(ctx, w.Conn, primary)
	if err != nil {
		return err
	}
	if primary {
		mo.to.Audit.RefreshIfDue(s)
		mo.to.CatchUp.Discard()
		if free, size := mo.from.Data.Status.WalSpace(); size > 0 {
			mo.to.Slots.DropForSpace(ctx, w.Conn, slots, diskspace.Disk{Free: free, Size: size}.Usable(), size)
		}
	} else {
		mo.to.Slots.AdvanceOnStandby(ctx, w.Conn, slots)
	}
	// Both excluded errors mark a pending restart, which does not reject the reload.
	var rejected bool
	err = w.Conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_file_settings WHERE error IS NOT NULL AND error <> 'setting could not be applied'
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
func (mo *Monitor) pollStandby(ctx context.Context, x localwal.StandbyRow, v *cluster.Postgres) error {
	s := x.Status
	if s.Streaming {
		v.Upstream, v.Received = mo.from.Upstream.NodeAt(x.Host, x.Port), cluster.LSN(x.WrittenTo)
	}
	v.NeedsClone = mo.from.Upstream.LacksWAL() || mo.from.Data.RewindInterrupted()
	rep, _, err := mo.from.WALCache.ScanWithin(ctx, s, datadir.DiskWait)
	if err != nil {
		return err
	}
	applyWALReport(v, rep)
	mo.discountInterruptedRewind(v)
	v.Replayed = min(s.Replayed, v.End)
	mo.to.Observed.Replay.Observe(time.Now(), v.End, v.Replayed)
	v.Inconsistent = false // an inconsistent standby refuses connections
	return nil
}

// pollRefusing reads the WAL files of a standby that refuses connections. It can stay in that
// state, still streaming, while a transaction with many subtransactions is open.
func (mo *Monitor) pollRefusing(ctx context.Context, of *postmaster.Server, v cluster.Postgres) (cluster.Postgres, bool) {
	mo.mu.Lock()
	rep, at, written := mo.from.WALCache.LastPolled(), mo.refusingAt, mo.receivedBy
	mo.mu.Unlock()
	if time.Since(at) < refusingScanInterval {
		return v, false
	}
	s := localwal.Status{Running: true, Written: len(mo.from.Postmaster.Receivers()) > 0}
	if mo.from.Upstream.TakeFed() || s.Written {
		written = of
	}
	if len(v.History) > 0 && written != of {
		return v, false // no new WAL was received
	}
	if written == of && (len(v.History) == 0 || slices.Equal(v.History, rep.History)) {
		s.Replayed = rep.Last // resume from the previous scan
	}
	rep, fresh, err := mo.from.WALCache.ScanWithin(ctx, s, time.Second) // not urgent, and the scan may be long
	mo.mu.Lock()
	mo.refusingAt, mo.receivedBy = time.Now(), written
	mo.mu.Unlock()
	if err != nil || !fresh {
		return v, false
	}
	applyWALReport(&v, rep)
	if s.Written || len(mo.from.Postmaster.Receivers()) > 0 {
		v.End = v.Replayable // the tail may be partly written
	}
	mo.discountInterruptedRewind(&v)
	v.NeedsClone = mo.from.Upstream.LacksWAL() || mo.from.Data.RewindInterrupted() || mo.from.WALFiles.ConsistencyUnreachable(rep)
	v.Replayed = min(rep.Redo, rep.Replayable)
	return v, true
}

// refusingScanInterval is the minimum time between those reads.
const refusingScanInterval = 200 * time.Millisecond

// pollStopped fills in the WAL state of a stopped data directory.
func (mo *Monitor) pollStopped(ctx context.Context, v cluster.Postgres) cluster.Postgres {
	if !v.Exists {
		v.NeedsClone = true
		return v
	}
	v = mo.from.Data.Status.Stopped(v)
	v.NeedsClone = mo.from.Upstream.LacksWAL() || mo.from.Data.RewindInterrupted()
	rep, fresh, err := mo.from.WALCache.ScanWithin(ctx, localwal.Status{}, datadir.DiskWait)
	if err != nil && fresh && !v.Primary && !mo.from.Data.RewindInterrupted() && mo.from.Data.LostControlFile() {
		return cluster.Postgres{NeedsClone: true, Headroom: v.Headroom} // it can neither start nor say what it holds
	}
	if err != nil || !fresh {
		mo.Log.Debug("cannot read WAL of stopped server", "error", err)
		v = mo.to.Observed.WithLastWAL(v)
		v.AtLeast = !fresh
		mo.discountInterruptedRewind(&v)
		return v
	}
	applyWALReport(&v, rep)
	mo.discountInterruptedRewind(&v)
	v.NeedsClone = v.NeedsClone || mo.from.WALFiles.ConsistencyUnreachable(rep)
	v.Replayed = rep.Replayable
	if v.Primary {
		return v
	}
	v.Replayed = min(rep.Redo, rep.Replayable)
	return v
}

// discountInterruptedRewind marks nothing as replayable after an interrupted rewind: the WAL
// may seen intact, but the pages come from two servers.
func (mo *Monitor) discountInterruptedRewind(v *cluster.Postgres) {
	if mo.from.Data.RewindInterrupted() {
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
func (mo *Monitor) hasZeroedCatalog(s *postmaster.Server) bool {
	if last := mo.zeroed.Load(); last != nil && last.of == s {
		return last.zeroed
	}
	z, zeroed := errors.AsType[datadir.ZeroedError](datadir.CheckSharedCatalogs(mo.DataDir))
	mo.zeroed.Store(&catalogCheck{s, zeroed})
	if !zeroed {
		return false
	}
	mo.Log.Error("this standby needs a rebuild", "error", z)
	if mo.to.Zeroed != nil {
		mo.to.Zeroed(z.File, z.Block)
	}
	return true
}

// catalogCheck is the result of hasZeroedCatalog for one server.
type catalogCheck struct {
	of     *postmaster.Server
	zeroed bool
}
