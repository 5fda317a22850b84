package sqlite

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// epochChangeLimit bounds the requests for a new epoch, during which the main loop waits.
const epochChangeLimit = 20 * time.Second

// pinWAL reports whether Litestream can resume e, which it has uploaded up to
// txid, and then keeps SQLite from reusing the WAL until Litestream has read it.
// Litestream does not notice every reuse that happens while it is down.
// beforeResume runs under the pin, and may end a Litestream that still holds its own lock.
func (p *primary) pinWAL(e *replica.Epoch, txid uint64, beforeResume func()) bool {
	p.pinMu.Lock()
	defer p.pinMu.Unlock()
	var last uint64
	var end dbfile.WALPosition
	continuous := func() bool {
		staged := p.dir.lastStaged(e.Number)
		last, end = uint64(staged.MaxTXID), dbfile.PositionOf(staged)
		wal, err := p.db.WAL()
		return err == nil && last >= txid && wal.Includes(end) && !p.wasOverwritten()
	}
	pinned := p.pinStamped(e, txid) || continuous() && p.db.Retain(e.Database, e.Number) == nil
	if beforeResume(); pinned && continuous() && (last == txid || exists(p.dir.stagedFile(e.Number, txid+1))) {
		if p.pinnedAt = last; last == txid {
			p.resumedAt = end
		}
		return true
	}
	p.pinnedAt = 0
	p.db.Unpin()
	return false
}

// pinStamped lets Litestream continue in a new WAL, if the file is as a clean stop left it after the upload of txid.
// The caller holds p.pinMu.
func (p *primary) pinStamped(e *replica.Epoch, txid uint64) bool {
	r, intact := p.loadStamp()
	staged := p.dir.lastStaged(e.Number)
	last := uint64(staged.MaxTXID)
	stoppedThere := r.WAL.Frames > 0 && r.WAL == dbfile.PositionOf(staged)
	if !stoppedThere || last < txid {
		return false
	}
	if !intact {
		p.Log.Info("uploading a snapshot", "reason", "the file was changed or touched while holdfast was stopped")
		return false
	}
	if p.db.Retain(e.Database, e.Number) != nil {
		return false
	}
	_, err := p.stageStamped(e, r.File, last+1)
	return err == nil
}

// releasePin ends the pin once Litestream has read the WAL.
func (p *primary) releasePin(e *replica.Epoch) {
	p.pinMu.Lock()
	defer p.pinMu.Unlock()
	if p.pinnedAt > 0 && uint64(p.dir.lastStaged(e.Number).MaxTXID) > p.pinnedAt {
		p.pinnedAt = 0
		p.db.Unpin()
	}
}

func (p *primary) killLitestream() {
	p.litestream.kill()
	p.litestream = nil
}

func (p *primary) litestreamExited() {
	p.Log.Error("Litestream exited", "error", p.litestream.err)
	p.killLitestream()
	p.retry = time.After(restartDelay - time.Since(p.restarted))
}

// unstick restarts a Litestream that runs but makes no progress. It only stops one whose file was overwritten.
func (p *primary) unstick(cause error) {
	if p.litestream == nil {
		return
	}
	if errors.Is(cause, dbfile.ErrReplaced) {
		p.Log.Warn("stopping Litestream, because the file was overwritten")
		p.killLitestream()
		return
	}
	p.Log.Warn("Litestream makes no progress, restarting it", "error", cause)
	if m := p.monitor; p.writer.pinWAL(m.epoch, m.position(), p.killLitestream) && p.resumeLitestream() == nil {
		return
	}
	p.retryLitestream()
}

// retryLitestream starts Litestream, or schedules another attempt.
func (p *primary) retryLitestream() {
	p.restarted, p.retry = time.Now(), nil
	if err := p.restartLitestream(); err != nil {
		p.Log.Error("cannot restart Litestream", "error", err)
		p.retry = time.After(2 * restartDelay)
	}
}

func (p *primary) resumeLitestream() error {
	err := p.writer.startLitestream()
	if err == nil {
		p.Log.Info("Litestream restarted", "litestream_pid", p.litestream.pid)
		p.monitor.update(func() { p.monitor.locked = false })
		p.monitor.uploadNow.send()
	}
	return err
}

// restartLitestream resumes the epoch, or begins a new one if the WAL has moved on.
func (p *primary) restartLitestream() error {
	if err := p.writer.inPlace(); err != nil {
		return err
	}
	e, txid := p.monitor.epoch, p.monitor.position()
	if !p.leaving.Load() && (txid == 0 && p.dir.lastStaged(e.Number).MaxTXID == 0 || p.writer.pinWAL(e, txid, func() {})) {
		return p.resumeLitestream()
	}
	return p.replaceEpoch()
}

// repairDelay keeps a bucket that damages every upload from getting one snapshot after another.
func (p *primary) repairDelay() time.Duration {
	if time.Since(p.repaired) > 2*p.repairPause+10*time.Minute {
		p.repairPause = 0
	}
	return p.repairPause - time.Since(p.repaired)
}

// tryRepair returns when to try again, or nil.
func (p *primary) tryRepair() <-chan time.Time {
	if err := p.repair(); err != nil {
		p.Log.Error("cannot replace the damaged epoch", "error", err)
		return time.After(5 * restartDelay)
	}
	return nil
}

// repair replaces a damaged epoch with a new one, which begins with a snapshot of the local file.
func (p *primary) repair() error {
	var damage error
	if p.monitor.update(func() { damage = p.monitor.damage }); damage == nil {
		return nil
	}
	p.Log.Warn("replica is damaged, starting a new epoch", "error", damage)
	err := p.replaceEpoch()
	if err == nil {
		p.repaired, p.repairPause = time.Now(), min(max(2*p.repairPause, 5*time.Second), time.Hour)
	}
	return err
}

// checkReplaceable fails if the file at the path is no longer the one that was admitted. It also
// tries the write lock: while a long transaction has that, each attempt would waste an epoch.
func (p *primary) checkReplaceable() error {
	if err := p.writer.inPlace(); err != nil {
		return err
	}
	err := p.writer.prepareWrites()
	p.monitor.update(func() { p.monitor.locked = errors.Is(err, dbfile.ErrLocked) })
	return err
}

// changeEpoch moves the running primary to a new epoch. The application keeps running.
func (p *primary) changeEpoch() error {
	old := p.monitor
	if err := p.checkReplaceable(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), epochChangeLimit)
	defer cancel()
	h, err := p.replica.History(ctx)
	if err != nil {
		return err
	}
	if next, err := p.replica.Successor(ctx, old.epoch); err != nil || next != nil {
		old.checkedClaims(context.Background(), next, time.Now(), err)
		return errors.Join(err, errors.New("this host is no longer known to be the primary"))
	}
	p.leaving.Store(true)
	p.killLitestream()
	p.retry = time.After(2 * restartDelay) // in case a step fails
	e, err := p.nextEpoch(ctx, h, old.epoch.Database, nil)
	if err == nil {
		err = p.writer.prepareEpoch(e, 0)
	}
	if err != nil {
		return err
	}
	old.stop()
	m := newMonitor(p, e, 0, nil)
	m.state, m.probation = old.state, old.probation
	p.leaving.Store(false)
	began := time.Now()
	next, err := p.keeper.Enter(context.Background(), e, m.report) // after a failure, the monitor's next heartbeat does the same
	m.checkedClaims(context.Background(), next, began, err)
	if m.beatNow.send(); err == nil {
		<-m.beatNow
	}
	if err = p.launch(m); err == nil {
		p.retry = nil
	}
	return err
}

// position returns the last transaction that is known to have reached the bucket.
func (m *monitor) position() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return max(m.txid, m.uploaded)
}

// checkOverwritten looks for a copy over the open file, and records it for the next start.
func (p *primary) checkOverwritten() {
	p.db.CheckOverwritten()
	if p.db.Overwritten() {
		p.recordOverwrite()
	}
}

// watchOverwrite has Litestream stopped after a copy over the open file. Its next snapshot would put that into the replica.
func (m *monitor) watchOverwrite() {
	if m.p.checkOverwritten(); m.p.db.Overwritten() {
		offer(m.stalled, dbfile.ErrReplaced)
	}
}
