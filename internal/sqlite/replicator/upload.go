package replicator

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

const (
	uploadPoll  = 250 * time.Millisecond
	stageFrames = 8192 // of WAL that may pile up behind a slow upload
	// steadyUploads is the time between two uploads of a steady primary, as in plain Litestream.
	steadyUploads = time.Second

	// Litestream checkpoints during a sync: a WAL of checkpointFrames at once, and any other after a minute.
	// So syncs that send no request follow the last upload.
	checkpointFrames = 1000
	checkpointRetry  = 5 * time.Second
	lastCheckpoint   = time.Minute + time.Second
)

// syncResult is the outcome of one request to Litestream.
type syncResult struct {
	began time.Time
	txid  uint64
	err   error
}

// uploader asks Litestream for one upload at a time, in place of Litestream's own timers.
// A slow bucket then gets fewer and larger files, and no backlog forms in an outage. Only keepUploading uses it.
type uploader struct {
	stream *stream
	watch  progressWatch
	synced chan syncResult
	staged chan struct{}

	due, busy, staging bool
	served             *litestream.Instance // that has answered a request; until then it does not hold the WAL
	last, retry        time.Time            // the last request, and the earliest next one
	// Each of these is zero while it is not needed, so that an idle database has no timer.
	nextRound, nextPoll, nextCheckpoint time.Time

	round      time.Time          // see beginsRound
	cut        dbfile.WALPosition // at the last request
	salted     dbfile.WALPosition // Litestream can read the WAL up to here
	crowded    time.Time          // when the disk last lacked room
	emptySince time.Time          // since when Litestream reports success but leaves commits out
}

func (s *stream) keepUploading(ctx context.Context) {
	u := &uploader{stream: s, watch: progressWatch{stream: s, probed: make(chan probeResult, 16)}, synced: make(chan syncResult, 1), staged: make(chan struct{}, 1)}
	defer u.watch.hurry(false)
	for {
		now := time.Now()
		u.runTimers(ctx, now)
		if u.due && !u.busy && !u.watch.stall.Down(now) && !now.Before(u.retry) {
			u.start(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(u.setTimers()):
		case <-s.planNow:
		case <-s.uploadNow:
			u.due = true
		case r := <-u.synced:
			u.finish(r)
		case <-u.staged:
			u.staging = false
			u.watch.forgetIO()
		case r := <-u.watch.probed:
			if u.watch.endsOutage(r) {
				u.retry = time.Time{}
			}
		}
	}
}

func (u *uploader) runTimers(ctx context.Context, now time.Time) {
	fires := func(at *time.Time) bool {
		if at.IsZero() || now.Before(*at) {
			return false
		}
		*at = time.Time{}
		return true
	}
	if fires(&u.nextRound) && u.beginsRound(now) {
		u.due = true
	}
	if fires(&u.nextCheckpoint) && !u.stream.replicator.set.Primary.IsStopping() { // a checkpoint commits, and a stop may have had its last upload
		u.due, u.served = true, nil
	}
	if fires(&u.nextPoll) {
		u.poll(ctx, now)
	}
}

// setTimers returns the time until the first one.
func (u *uploader) setTimers() (pause time.Duration) {
	set, now := u.stream.replicator.set, time.Now()
	if u.due || u.watch.stall.Waiting() || u.hasPending() {
		interval := set.Host.Interval
		u.nextRound = cmp.Or(u.nextRound, now.Add(interval-now.Sub(set.began)%interval))
		u.nextPoll = cmp.Or(u.nextPoll, now.Add(uploadPoll))
	}
	pause = routine.Forever
	for _, at := range []time.Time{u.nextRound, u.nextPoll, u.nextCheckpoint} {
		if !at.IsZero() {
			pause = min(pause, at.Sub(now))
		}
	}
	if u.due && u.retry.After(now) {
		pause = min(pause, u.retry.Sub(now))
	}
	return pause
}

func (u *uploader) hasPending() (pending bool) {
	u.stream.update(func() { pending = len(u.stream.tracker.pending) > 0 })
	return pending
}

// beginsRound reports whether an interval is one with an upload. The databases of a directory share their rounds, and so one upload of the catalog.
func (u *uploader) beginsRound(now time.Time) bool {
	r := u.stream.replicator
	settings, last := &r.set.Host.Settings, u.round
	if settings.FixedInterval || r.isCatalog() { // a catalog follows its members
		return true
	}
	u.round = now.Truncate(min(steadyUploads, (settings.MaxLag-settings.Interval)/2)) // which leaves room below --max-lag
	return !u.round.Equal(last) || !r.set.Primary.IsSteady()
}

// start sends a request if there is a reason for one.
func (u *uploader) start(ctx context.Context) {
	s, r := u.stream, u.stream.replicator
	u.due = false
	s.sample()
	instance := r.litestream.Load()
	isNeeded := u.hasPending() || u.watch.stall.Waiting() || instance != u.served
	if !isNeeded || r.isCatalog() && !r.set.directory.catalog.isSaved() {
		return
	}
	endTurn, ok := r.set.uploads.Take(ctx)
	if !ok {
		return
	}
	if !u.mayRequest() {
		endTurn()
		return
	}
	u.busy, u.last, u.served = true, time.Now(), instance
	u.cut, _ = r.db.WAL()
	u.watch.stall.Began(u.last)
	go func(began time.Time) {
		defer endTurn()
		txid, err := u.request(ctx, instance)
		u.synced <- syncResult{began, txid, err}
	}(u.last)
}

// mayRequest reports whether Litestream may read the WAL now.
func (u *uploader) mayRequest() bool {
	r, now := u.stream.replicator, time.Now()
	r.checkOverwritten()
	wal, err := r.db.WAL()
	if errors.Is(err, dbfile.ErrReplaced) { // the WAL of a replaced file may get pages of the other one
		return false
	}
	if u.findsBrokenWAL() || u.asksForRoom(wal, now) {
		u.retry = now.Add(time.Second)
		return false
	}
	return true
}

// findsBrokenWAL has the WAL replaced if Litestream would stop reading amid its commits, and reports whether it did.
// Litestream must not run meanwhile, because its own checkpoint would leave those commits out of the replica.
func (u *uploader) findsBrokenWAL() bool {
	s := u.stream
	end, err := s.replicator.db.CheckSalts(u.salted)
	if err == nil {
		u.salted = end
	}
	if !errors.Is(err, dbfile.ErrBrokenWAL) {
		return false
	}
	s.update(func() { s.remote.syncErr = err })
	s.replicator.reportStall(err)
	return true
}

// asksForRoom has the WAL replaced if Litestream would fill the disk and fail, and reports whether it did.
func (u *uploader) asksForRoom(wal dbfile.WALPosition, now time.Time) bool {
	if now.Sub(u.crowded) < roomPause || !u.stream.lacksRoom(wal) {
		return false
	}
	u.crowded = now
	u.stream.replicator.reportStall(errNoRoom)
	return true
}

func (u *uploader) request(ctx context.Context, instance *litestream.Instance) (txid uint64, err error) {
	if instance == nil { // a start that fails now must leave the epoch empty
		return 0, litestream.ErrNoAnswer
	}
	if err := u.stream.storePointer(ctx); err != nil {
		return 0, err
	}
	return (*instance).Sync(true)
}

func (u *uploader) finish(result syncResult) {
	s, r := u.stream, u.stream.replicator
	u.busy = false
	u.watch.finished(result.err)
	r.file.UpdateStamp(r.db)
	var isNews, leftOut, hadCommits bool
	s.update(func() {
		count := &s.remote.count
		isNews, hadCommits = result.txid > count.Reported, s.local.usage.commits
		s.remote.syncErr, count.Reported = result.err, max(count.Reported, result.txid)
		s.remote.uploading = s.remote.uploading && result.err != nil
		leftOut = s.local.walErr == nil && count.ReadBack >= count.Reported && s.tracker.lag(result.began) > 0
	})
	if result.err != nil {
		u.due, u.retry = true, time.Now().Add(time.Second) // a restart of Litestream asks sooner
		if errors.Is(result.err, litestream.ErrNoAnswer) {
			u.retry = time.Now().Add(samplePeriod)
		}
		return
	}
	s.verifyNow.Send()
	s.tendNow.Send()
	switch {
	case u.cut.Frames >= checkpointFrames:
		u.nextCheckpoint = time.Now().Add(checkpointRetry)
	case isNews && hadCommits:
		u.nextCheckpoint = time.Now().Add(lastCheckpoint)
	}
	switch {
	case !leftOut:
		u.emptySince = time.Time{}
	case u.emptySince.IsZero():
		u.emptySince = result.began
	case result.began.Sub(u.emptySince) > litestream.StallLimit:
		s.reportDamage(errors.New("Litestream reports success but uploads no new commits")) //nolint:staticcheck // a name
	}
}

// poll watches an upload that takes long or keeps failing.
func (u *uploader) poll(ctx context.Context, now time.Time) {
	u.due = u.due || u.stream.replicator.set.Primary.IsStopping() // whoever stops us may not wait for the last upload
	if !u.watch.stall.Waiting() {
		return
	}
	var running time.Duration
	if u.busy {
		running = now.Sub(u.last)
	}
	u.watch.look(ctx, running, u.staging, now)
	u.stageBacklog(now)
}

// stageBacklog has Litestream move the commits behind a slow upload to a local file, and checkpoint.
func (u *uploader) stageBacklog(now time.Time) {
	r := u.stream.replicator
	wal, _ := r.db.WAL()
	backlog := wal.Frames
	if wal.Salt == u.cut.Salt {
		backlog -= u.cut.Frames
	}
	instance := r.litestream.Load()
	if u.staging || backlog <= stageFrames || instance == nil {
		return
	}
	u.cut = wal
	if u.findsBrokenWAL() || u.asksForRoom(wal, now) {
		return
	}
	u.staging = true
	go func() {
		_, _ = (*instance).Sync(false) // the upload reports a failure
		u.staged <- struct{}{}
	}()
}
