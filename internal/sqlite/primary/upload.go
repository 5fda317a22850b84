package primary

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

const (
	uploadPoll  = 250 * time.Millisecond
	idleSync    = 5 * time.Second // lets Litestream checkpoint; it sends no request
	stageFrames = 8192            // of WAL that may pile up behind a slow upload
)

// syncResult is the outcome of one request to Litestream.
type syncResult struct {
	began time.Time
	txid  uint64
	err   error
}

type probeResult struct {
	began time.Time
	err   error
}

// uploader asks Litestream for one upload at a time, in place of Litestream's own timers.
// A slow bucket then gets fewer and larger files, and no backlog forms in an outage.
type uploader struct {
	*Monitor
	stall  litestream.StallWatch
	cpu    child.CPUWatch
	synced chan syncResult
	staged chan struct{}
	probed chan probeResult

	due, busy, staging bool
	hurried            bool               // Litestream has our priority
	refused            bool               // the bucket refused the last request
	retry, last        time.Time          // the earliest next request, and the last one
	cut                dbfile.WALPosition // at the last request
	salted             dbfile.WALPosition // Litestream can read the WAL up to here
	crowded            time.Time          // when the disk last lacked room
	round              time.Time          // see beginsRound
	probes             int
	lastProbe          time.Time
	io, seenTXID       uint64    // at the last progress
	emptySince         time.Time // since when Litestream reports success but leaves commits out
}

func (m *Monitor) upload(ctx context.Context) {
	u := &uploader{Monitor: m, due: true, synced: make(chan syncResult, 1), staged: make(chan struct{}, 1), probed: make(chan probeResult, 16)}
	defer u.hurry(false)
	var retry <-chan time.Time
	for interval, poll := time.Tick(m.p.Interval), time.Tick(uploadPoll); ; {
		if u.due && !u.busy && !u.stall.Down(time.Now()) && !time.Now().Before(u.retry) {
			u.start(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case now := <-interval:
			u.due = u.beginsRound(now) || u.due
		case <-m.UploadNow:
			u.due = true
		case <-retry:
		case r := <-u.synced:
			u.finish(r)
			if r.err != nil {
				retry = time.After(time.Until(u.retry))
			}
		case <-u.staged:
			u.staging, u.io = false, u.transferred()
		case r := <-u.probed:
			if u.stall.Probed(r.err == nil, r.began, time.Now()) {
				m.p.Log.Info("bucket is reachable again")
				u.retry = time.Time{}
				m.reconnect()
			}
		case <-poll:
			u.supervise(ctx)
		}
	}
}

// beginsRound reports whether an interval is one with an upload. The databases of a directory share their rounds, and so one upload of the catalog.
func (u *uploader) beginsRound(now time.Time) bool {
	last := u.round
	u.round = now.Truncate(u.steadyUploadPeriod())
	return !u.round.Equal(last) || !u.isSteady()
}

func (u *uploader) start(ctx context.Context) {
	u.sample()
	u.p.checkOverwritten()
	var idle, stopping bool
	u.update(func() { idle, stopping = len(u.tracker.pending) == 0, u.state == replica.Stopping })
	now := time.Now()
	wal, err := u.p.DB.WAL()
	if errors.Is(err, dbfile.ErrReplaced) || !u.files.recorded() { // the WAL of a replaced file may get pages of the other one
		u.due = false
		return
	}
	mayCheckpoint := !stopping && now.Sub(u.last) >= idleSync // a checkpoint commits, and a stop may have had its last upload
	u.due = false
	if idle && !u.stall.Waiting() && !mayCheckpoint {
		return
	}
	if u.findsBrokenWAL() || u.asksForRoom(wal, now) {
		u.retry = now.Add(time.Second)
		return
	}
	u.busy, u.last = true, now
	u.cut, _ = u.p.DB.WAL()
	u.stall.Began(now)
	go func() {
		txid, err := u.request(ctx)
		u.synced <- syncResult{now, txid, err}
	}()
}

// findsBrokenWAL has the WAL replaced if Litestream would stop reading amid its commits, and reports whether it did.
// Litestream must not run meanwhile, because its own checkpoint would leave those commits out of the replica.
func (u *uploader) findsBrokenWAL() bool {
	end, err := u.p.DB.CheckSalts(u.salted)
	if err == nil {
		u.salted = end
	}
	if !errors.Is(err, dbfile.ErrBrokenWAL) {
		return false
	}
	u.update(func() { u.syncErr = err })
	routine.Offer(u.stalled, err)
	return true
}

func (u *uploader) request(ctx context.Context) (txid uint64, err error) {
	if u.p.litestreamPID.Load() == 0 { // a start that fails now must leave the epoch empty
		return 0, litestream.ErrNoAnswer
	}
	if err := u.StoreLink(ctx); err != nil {
		return 0, err
	}
	return u.p.writer.SyncLitestream(ctx, true)
}

func (u *uploader) finish(r syncResult) {
	u.busy = false
	u.hurry(false)
	u.p.UpdateStamp(u.p.DB)
	var leftOut bool
	u.update(func() {
		u.syncErr, u.uploaded = r.err, max(u.uploaded, r.txid)
		leftOut = r.err == nil && u.walErr == nil && u.txid >= u.uploaded && u.tracker.lag(r.began) > 0
	})
	u.refused = errors.Is(r.err, litestream.ErrRefused)
	if r.err != nil {
		u.due, u.retry = true, time.Now().Add(time.Second)
		if errors.Is(r.err, litestream.ErrNoAnswer) {
			u.retry = time.Now().Add(samplePeriod / 2)
		}
		return
	}
	u.stall.Succeeded()
	u.verifyNow.Send()
	switch {
	case !leftOut:
		u.emptySince = time.Time{}
	case u.emptySince.IsZero():
		u.emptySince = r.began
	case r.began.Sub(u.emptySince) > litestream.StallLimit:
		u.ReportDamage(errors.New("Litestream reports success but uploads no new commits")) //nolint:staticcheck // a name
	}
}

// supervise watches an upload that takes long or keeps failing.
func (u *uploader) supervise(ctx context.Context) {
	now := time.Now()
	var txid uint64
	u.update(func() {
		txid, u.uploading = u.txid, u.stall.WaitingFor(now) > time.Second
		if u.busy && now.Sub(u.last) > time.Second && errors.Is(u.syncErr, litestream.ErrNoAnswer) { // it was starting, and has taken this request
			u.syncErr = nil
		}
		u.due = u.due || u.state == replica.Stopping // whoever stops us may not wait for the last upload
	})
	if !u.stall.Waiting() {
		return
	}
	// Refused requests are no progress.
	onlyRefusals := u.refused && (!u.busy || now.Sub(u.last) < litestream.ProbeAfter)
	if io := u.transferred(); txid != u.seenTXID || !u.staging && !onlyRefusals && io-u.io > 32<<10 {
		u.io, u.seenTXID = io, txid
		u.stall.Progressed(now)
		u.update(func() {
			if u.syncErr == nil || u.busy && now.Sub(u.last) > litestream.ProbeAfter {
				u.recordProgress(now)
			}
		})
	}
	pid := int(u.p.litestreamPID.Load())
	waits, explains := u.stall.WaitsForCPU(u.cpu.Lacks(pid, now), now)
	u.hurry(waits)
	if u.stall.Starved(explains || child.HasThreadIn(pid, child.WaitsForHost), now) {
		u.update(func() {
			u.starved = now
			u.tracker.progress(now)
		})
	}
	u.stageBacklog(ctx, now)
	if !u.stall.NeedsProbe(now) {
		return
	}
	if now.Sub(u.lastProbe) >= time.Second-uploadPoll/2 { // probes overlap, because a lost one says nothing for seconds
		u.probes, u.lastProbe = u.probes+1, now
		go u.probe(ctx, fmt.Sprint("primary-", u.probes%8))
	}
	size := int64(-1)
	if info, err := os.Stat(u.p.Dir.StagedFile(u.Epoch.Number, txid+1)); err == nil && u.io > 0 {
		size = info.Size()
	}
	if quiet := u.stall.Stalled(now, size); quiet > 0 {
		routine.Offer(u.stalled, fmt.Errorf("no upload for %s although the bucket answers", quiet.Round(time.Second)))
	}
}

// stageBacklog has Litestream move the commits behind a slow upload to a local file, and checkpoint.
func (u *uploader) stageBacklog(ctx context.Context, now time.Time) {
	wal, _ := u.p.DB.WAL()
	backlog := wal.Frames
	if wal.Salt == u.cut.Salt {
		backlog -= u.cut.Frames
	}
	if u.staging || backlog <= stageFrames {
		return
	}
	u.cut = wal
	if u.findsBrokenWAL() || u.asksForRoom(wal, now) {
		return
	}
	u.staging = true
	go func() {
		_, _ = u.p.writer.SyncLitestream(ctx, false) // the upload reports a failure
		u.staged <- struct{}{}
	}()
}

// hurry lends our priority to a Litestream that stands still for want of a CPU. That lasts only
// until the next poll finds it running, so that a snapshot does not push the application aside.
func (u *uploader) hurry(on bool) {
	if on != u.hurried {
		u.hurried = on
		priority.Lend(int(u.p.litestreamPID.Load()), on)
	}
}

func (u *uploader) probe(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, replica.RequestTimeout)
	defer cancel()
	began := time.Now()
	routine.Offer(u.probed, probeResult{began, u.p.Replica.Probe(ctx, name)})
}

// transferred returns the bytes that Litestream has read and written, sockets included, or 0 if the kernel does not say.
func (u *uploader) transferred() uint64 {
	process, err := procfs.NewProc(int(u.p.litestreamPID.Load()))
	if err != nil {
		return 0
	}
	io, _ := process.IO()
	return io.RChar + io.WChar
}
