// Package catchup fetches WAL ahead of replay for a standby that cannot stream.
package catchup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// feedWindow is how much spooled WAL is put into pg_wal ahead of replay. Polls read all of it.
	feedWindow   = 128 << 20
	feedInterval = 50 * time.Millisecond
	// Patience is how long a standby with nothing to replay waits for the archive.
	Patience = 30 * time.Second
)

// CatchingUp returns the progress of a running catch-up, or nil.
func (cu *Manager) CatchingUp() *api.CatchUp {
	if r := cu.current.Load(); r != nil && r.ctx.Err() == nil {
		return r.progress.Load()
	}
	return nil
}

// Manager brings a standby that does not stream to where it can. A spooler fetches WAL, and
// Manager hands that to replay through pg_wal. Unlike restore_command, this needs no reload and
// ends at once for an election.
type Manager struct {
	*pgenv.Env
	observed   *observed.State
	walFiles   *localwal.Files
	peers      *peer.Client
	upstream   *peer.Upstream
	postmaster *postmaster.Postmaster
	walCache   *localwal.Cache
	archive    ArchivedWALFunc // may be nil

	current atomic.Pointer[catchUpRun] // outlasts the supervisors of one upstream
	noSpool atomic.Bool                // none is left on disk
}

// New does no I/O.
func New(en *pgenv.Env, seen *observed.State, walFiles *localwal.Files, peers *peer.Client,
	upstream *peer.Upstream, pm *postmaster.Postmaster, walCache *localwal.Cache, archive ArchivedWALFunc) *Manager {
	return &Manager{Env: en, observed: seen, walFiles: walFiles, peers: peers, upstream: upstream,
		postmaster: pm, walCache: walCache, archive: archive}
}

// catchUpRun is one catch-up with one upstream.
type catchUpRun struct {
	*Manager
	ctx      context.Context
	spooler  *spooler
	busyAt   atomic.Int64 // when replay last had WAL left, in nanoseconds since processStart
	refused  atomic.Bool  // the fetched WAL does not continue the local WAL
	progress atomic.Pointer[api.CatchUp]

	// Used only by run.
	fed, trimmed wal.LSN
	start, lag   wal.LSN // at startedAt
	startedAt    time.Time
}

// Ensure starts a catch-up unless one runs or none is needed. seq names the calling supervisor.
func (cu *Manager) Ensure(unfenced context.Context, seq uint64, x cluster.Follow, streaming bool) {
	old := cu.current.Load()
	if old != nil || streaming && (cu.noSpool.Load() || !fileops.Exists(spoolRoot(cu.Env))) {
		cu.noSpool.Store(old == nil)
		return
	}
	ctx, cancel := context.WithCancel(unfenced)
	r := &catchUpRun{Manager: cu, ctx: ctx, spooler: &spooler{Env: cu.Env, archive: cu.archive, peers: cu.peers, walFiles: cu.walFiles,
		spool: walSpool{cu.Env, pgname.Slot(x.Name)}, upstream: x.Upstream.Node}}
	r.busyAt.Store(int64(time.Since(processStart)))
	if !cu.current.CompareAndSwap(nil, r) {
		cancel()
		return
	}
	cu.noSpool.Store(false)
	cu.upstream.OnLeave(seq, cancel)
	cu.Background.Go(func() {
		defer cu.current.Store(nil)
		var fetching sync.WaitGroup
		done := r.run(sync.OnceFunc(func() { fetching.Go(func() { r.spooler.run(ctx) }) }))
		cancel()
		fetching.Wait()
		if done {
			cu.RemoveSpool()
		}
	})
}

// Facts says how the running catch-up fares. If none runs, the supervisor starts one and asks again.
func (cu *Manager) Facts() change.CatchUpFacts {
	r := cu.current.Load()
	if r == nil || r.ctx.Err() != nil {
		return change.CatchUpFacts{}
	}
	activeAt := time.Duration(max(r.busyAt.Load(), r.spooler.fetchedAt.Load()))
	return change.CatchUpFacts{Hopeless: r.spooler.hopeless.Load() || r.refused.Load(), Idle: time.Since(processStart) - activeAt, Patience: Patience + cu.Patience}
}

// Discard removes the spool of a standby that has become the primary. It does not block.
func (cu *Manager) Discard() {
	if cu.current.Load() == nil && !cu.noSpool.Swap(true) {
		cu.Background.Go(cu.RemoveSpool)
	}
}

// run feeds replay, and reports whether the walreceiver has taken over.
func (r *catchUpRun) run(startSpooler func()) (done bool) {
	for logged := ""; wait.Sleep(r.ctx, feedInterval); {
		rep := r.walCache.LastPolled()
		if r.postmaster.Current() == nil || rep.SegSize == 0 || rep.Replayable < rep.End {
			r.progress.Store(nil)
			continue
		}
		end, size := wal.LSN(rep.End), wal.LSN(rep.SegSize)
		r.spooler.needed.Store(uint64(end))
		startSpooler()
		chain, _ := r.walFiles.Chain()
		if len(chain) == 0 {
			continue
		}
		h := xlog.History(chain)
		if seen, _ := r.observed.Last(); seen.Upstream != "" && seen.Received != 0 {
			r.progress.Store(nil)
			if !r.spooler.spool.has(h.Segment(end+size, size)) {
				return true
			}
			r.trim(h, end, size)
			continue
		}
		replaying, ok := wal.ParseSegment(r.postmaster.ReplayedSegment(), rep.SegSize)
		if !ok {
			continue
		}
		if replaying.End <= end {
			r.busyAt.Store(int64(time.Since(processStart)))
		}
		r.trim(h, end, size)
		r.report(replaying, replaying.End > end)
		if err := r.feed(h, rep, replaying); err != nil && r.ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			r.refused.Store(errors.Is(err, ErrNoCatchUp))
			r.Log.Warn("cannot replay fetched WAL", "error", err)
		}
	}
	return false
}

// trim removes the spooled segments that pg_wal has up to their end.
func (r *catchUpRun) trim(h xlog.History, end, size wal.LSN) {
	for r.trimmed = cmp.Or(r.trimmed, end.Floor(size)); r.spooler.verified.Load() && r.trimmed+size <= end; r.trimmed += size {
		_ = r.spooler.spool.remove(h.Segment(r.trimmed, size)) // the end of the catch-up removes the rest
	}
}

// report publishes the progress. starved means that replay has reached the last local segment.
func (r *catchUpRun) report(replaying wal.Segment, starved bool) {
	target := wal.LSN(r.spooler.primaryEnd.Load())
	if why := r.spooler.failure.Load(); why != nil && starved && target > replaying.End {
		r.progress.Store(&api.CatchUp{Total: int64(target - replaying.Start), Blocked: *why})
		return
	}
	if target <= replaying.End+replaying.Size() || r.spooler.hopeless.Load() || r.refused.Load() {
		r.progress.Store(nil)
		return
	}
	lag := target - replaying.Start
	if r.startedAt.IsZero() || replaying.Start < r.start {
		r.start, r.lag, r.startedAt = replaying.Start, lag, time.Now()
	}
	p := &api.CatchUp{Done: int64(replaying.Start - r.start), Total: int64(target - r.start), Archive: r.spooler.fromArchive.Load()}
	if lag < r.lag {
		p.SecondsLeft = 1 + int64(time.Since(r.startedAt).Seconds()*float64(lag)/float64(r.lag-lag))
	}
	r.progress.Store(p)
}

// feed puts spooled segments into pg_wal, in order, once replay has used up half of the window.
func (r *catchUpRun) feed(h xlog.History, rep wal.Report, replaying wal.Segment) error {
	size := replaying.Size()
	seg := h.Segment(max(r.fed, wal.LSN(rep.End)), size)
	if !r.spooler.verified.Load() || r.refused.Load() || seg.Start > replaying.End+feedWindow/2 {
		return nil
	}
	for ; seg.Start <= replaying.End+feedWindow && r.spooler.spool.has(seg); seg = h.Segment(seg.End, size) {
		if err := r.User.As(func() error { return r.checkContinues(h, rep, seg) }); err != nil {
			return err
		}
		if err := r.install(h, seg); err != nil {
			return fmt.Errorf("put segment %s into pg_wal: %w", seg.Name(), err)
		}
		r.fed = seg.End
		r.busyAt.Store(int64(time.Since(processStart)))
		r.upstream.NoteFed()
	}
	return nil
}

// checkContinues refuses a spooled segment unless the local WAL is on h, and has the same bytes
// where the two overlap.
func (r *catchUpRun) checkContinues(h xlog.History, rep wal.Report, seg wal.Segment) error {
	if _, common, diverged := cluster.Locate(h, rep.History, rep.End); common == 0 || diverged {
		return errors.New("the local WAL has diverged from the cluster's")
	}
	overlap := max(wal.LSN(rep.End), seg.Start) - seg.Start
	theirs, err := readPrefix(r.spooler.spool.path(seg), max(overlap, wal.PageSize))
	if err != nil {
		return err
	}
	if !wal.StartsSegment(theirs, seg, rep.System) {
		return fmt.Errorf("%w: segment %s is of another cluster", ErrNoCatchUp, seg.Name())
	}
	if overlap == 0 {
		return nil
	}
	ours, err := readPrefix(filepath.Join(r.DataDir, "pg_wal", xlog.History(rep.History).Segment(seg.Start, seg.Size()).Name()), overlap)
	if err == nil && !bytes.Equal(ours, theirs[:overlap]) {
		err = fmt.Errorf("%w: segment %s differs from the local copy", ErrNoCatchUp, seg.Name())
	}
	return err
}

func readPrefix(path string, n wal.LSN) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, n)
	_, err = f.ReadAt(data, 0)
	return data, err
}

// install puts a spooled segment into pg_wal. An election report or a check for divergence first
// cancels r.ctx and then scans, so the WAL never grows after either.
func (r *catchUpRun) install(h xlog.History, seg wal.Segment) error {
	dir := filepath.Join(r.DataDir, "pg_wal")
	staged := filepath.Join(dir, "holdfast.fetched")
	return r.User.As(func() error {
		if err := os.Remove(staged); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		defer func() { _ = os.Remove(staged) }() // renaming a file to another of its names leaves both
		if from := r.spooler.spool.path(seg); os.Link(from, staged) != nil {
			if err := fileops.Copy(from, staged); err != nil { // pg_wal is on another disk
				return err
			}
		}
		return r.walCache.Modify(func() error {
			if r.ctx.Err() != nil {
				return context.Cause(r.ctx)
			}
			if err := writeHistories(dir, h, seg.Timeline); err != nil {
				return err
			}
			if err := os.Rename(staged, filepath.Join(dir, seg.Name())); err != nil {
				return err
			}
			// A walreceiver marks its segments too, so that a promotion does not archive them all again.
			if err := atomicfile.SyncDir(dir); err != nil {
				return err
			}
			return os.WriteFile(filepath.Join(dir, "archive_status", seg.Name()+".done"), nil, 0o600)
		})
	})
}

// writeHistories creates the missing history files up to timeline t, as a walreceiver would. The
// newest goes first, so that Postgres never takes a placeholder for the latest.
func writeHistories(dir string, h xlog.History, t cluster.Timeline) error {
	for ; t > 1; t-- {
		if path := filepath.Join(dir, wal.HistoryName(t)); !fileops.Exists(path) {
			if err := atomicfile.Write(path, h.File(t), 0o600); err != nil {
				return err
			}
		}
	}
	return nil
}

// processStart is the origin for monotonic timestamps.
var processStart = time.Now()
