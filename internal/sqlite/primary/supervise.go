package primary

import (
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// PinWAL reports whether Litestream can resume e, which it has uploaded up to
// txid, and then keeps SQLite from reusing the WAL until Litestream has read it.
// Litestream does not notice every reuse that happens while it is down.
// beforeResume runs under the pin, and may end a Litestream that still holds its own lock.
func (p *Primary) PinWAL(e *replica.Epoch, txid uint64, beforeResume func()) bool {
	p.pinMu.Lock()
	defer p.pinMu.Unlock()
	var last uint64
	var end dbfile.WALPosition
	continuous := func() bool {
		staged := p.Dir.LastStaged(e.Number)
		last, end = uint64(staged.MaxTXID), dbfile.PositionOf(staged)
		wal, err := p.DB.WAL()
		return err == nil && last >= txid && wal.Includes(end) && !p.WasOverwritten()
	}
	pinned := p.pinStamped(e, txid) || continuous() && p.DB.Retain(e.Database, e.Number) == nil
	beforeResume()
	if pinned && continuous() && (last == txid || layout.Exists(p.Dir.StagedFile(e.Number, txid+1))) {
		p.pinnedAt = last
		if last == txid {
			p.resumedAt = end
		}
		return true
	}
	p.pinnedAt = 0
	p.DB.Unpin()
	return false
}

// pinStamped lets Litestream continue in a new WAL, if the file is as a clean stop left it after the upload of txid.
// The caller holds p.pinMu.
func (p *Primary) pinStamped(e *replica.Epoch, txid uint64) bool {
	r, intact := p.LoadStamp()
	staged := p.Dir.LastStaged(e.Number)
	last := uint64(staged.MaxTXID)
	stoppedThere := r.WAL.Frames > 0 && r.WAL == dbfile.PositionOf(staged)
	if !stoppedThere || last < txid {
		return false
	}
	if !intact {
		p.Log.Info("uploading a snapshot", "reason", "the file was changed or touched while holdfast was stopped")
		return false
	}
	if p.DB.Retain(e.Database, e.Number) != nil {
		return false
	}
	_, err := p.stageStamped(e, r.File, nil, last+1)
	return err == nil
}

// releasePin ends the pin once Litestream has read the WAL.
func (p *Primary) releasePin(e *replica.Epoch) {
	p.pinMu.Lock()
	defer p.pinMu.Unlock()
	if p.pinnedAt > 0 && uint64(p.Dir.LastStaged(e.Number).MaxTXID) > p.pinnedAt {
		p.pinnedAt = 0
		p.DB.Unpin()
	}
}

func (p *Primary) launchLitestream() (err error) {
	if p.litestream, err = p.writer.StartLitestream(); err != nil {
		return err
	}
	p.litestreamPID.Store(int64(p.litestream.PID))
	return nil
}

func (p *Primary) killLitestream() {
	p.litestream.Kill()
	p.litestream = nil
}

func (p *Primary) litestreamExited() {
	p.Log.Error("Litestream exited", "error", p.litestream.Err)
	p.killLitestream()
	p.retry = time.After(restartDelay - time.Since(p.restarted))
}

// unstick restarts a Litestream that runs but makes no progress. It only stops one whose file was overwritten.
func (p *Primary) unstick(cause error) {
	if p.litestream == nil {
		return
	}
	if errors.Is(cause, dbfile.ErrReplaced) {
		p.Log.Warn("stopping Litestream, because the file was overwritten")
		p.killLitestream()
		return
	}
	if errors.Is(cause, errNoRoom) || errors.Is(cause, dbfile.ErrBrokenWAL) {
		p.replaceWAL(cause)
		return
	}
	p.Log.Warn("Litestream makes no progress, restarting it", "error", cause)
	p.monitor.ageNow.Send()
	if m := p.monitor; p.writer.PinWAL(m.Epoch, m.Position(), p.killLitestream) && p.resumeLitestream() == nil {
		return
	}
	p.retryLitestream()
}

// retryLitestream starts Litestream, or schedules another attempt.
func (p *Primary) retryLitestream() {
	p.restarted, p.retry = time.Now(), nil
	if err := p.restartLitestream(); err != nil {
		p.Log.Error("cannot restart Litestream", "error", err)
		p.retry = time.After(2 * restartDelay)
	}
}

func (p *Primary) resumeLitestream() error {
	err := p.launchLitestream()
	if err == nil {
		p.Log.Info("Litestream restarted", "litestream_pid", p.litestream.PID)
		p.monitor.update(func() { p.monitor.locked = false })
		p.monitor.UploadNow.Send()
	}
	return err
}

// restartLitestream resumes the epoch, or begins a new one if the WAL has moved on.
func (p *Primary) restartLitestream() error {
	if err := p.writer.InPlace(); err != nil {
		return err
	}
	e, txid := p.monitor.Epoch, p.monitor.Position()
	if !p.leaving.Load() && (txid == 0 && p.Dir.LastStaged(e.Number).MaxTXID == 0 || p.writer.PinWAL(e, txid, func() {})) {
		return p.resumeLitestream()
	}
	return p.replaceEpoch()
}

// repairDelay keeps a bucket that damages every upload from getting one snapshot after another.
func (p *Primary) repairDelay() time.Duration {
	if time.Since(p.repaired) > 2*p.repairPause+10*time.Minute {
		p.repairPause = 0
	}
	return p.repairPause - time.Since(p.repaired)
}

// tryRepair returns when to try again, or nil.
func (p *Primary) tryRepair() <-chan time.Time {
	if err := p.repair(); err != nil {
		p.Log.Error("cannot replace the damaged epoch", "error", err)
		return time.After(5 * restartDelay)
	}
	return nil
}

// repair replaces a damaged epoch with a new one, which begins with a snapshot of the local file.
func (p *Primary) repair() error {
	var damage error
	p.monitor.update(func() { damage = p.monitor.damage })
	if damage == nil {
		return nil
	}
	p.Log.Warn("replica is damaged, starting a new epoch", "error", damage)
	p.change.continues = false
	err := p.replaceEpoch()
	if err == nil {
		p.repaired, p.repairPause = time.Now(), min(max(2*p.repairPause, 5*time.Second), time.Hour)
	}
	return err
}

// checkReplaceable fails if the file at the path is no longer the one that was admitted. It also
// tries the write lock: while a long transaction has that, each attempt would waste an epoch.
func (p *Primary) checkReplaceable() error {
	if err := p.writer.InPlace(); err != nil {
		return err
	}
	err := p.writer.PrepareWrites()
	p.monitor.update(func() { p.monitor.locked = errors.Is(err, dbfile.ErrLocked) })
	return err
}

// Position returns the last transaction that is known to have reached the bucket.
func (m *Monitor) Position() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return max(m.txid, m.uploaded)
}

// checkOverwritten looks for a copy over the open file, and records it for the next start.
func (p *Primary) checkOverwritten() {
	p.DB.CheckOverwritten()
	if p.DB.Overwritten() {
		p.RecordOverwrite()
	}
}

// watchOverwrite has Litestream stopped after a copy over the open file. Its next snapshot would put that into the replica.
func (m *Monitor) watchOverwrite() {
	m.p.checkOverwritten()
	if m.p.DB.Overwritten() {
		routine.Offer(m.stalled, dbfile.ErrReplaced)
	}
}
