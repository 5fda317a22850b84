package primary

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// link is what a monitor must store before Litestream can continue from a base.
type link struct {
	replica.Base
	increment []byte
}

// buildOn has a monitor that has not started begin its empty epoch with b. If that fails, it begins with a snapshot.
func (m *Monitor) buildOn(b *localfile.Base) {
	if b == nil {
		return
	}
	increment, err := m.p.writer.StageFirst(m.Epoch, b)
	if err != nil {
		m.p.Log.Warn("uploading a snapshot", "reason", err)
		return
	}
	m.linkTo(b.Base, increment, b.Verified)
}

func (m *Monitor) linkTo(b replica.Base, increment []byte, verified []replica.Verified) {
	m.link, m.auditor = &link{b, increment}, m.p.Replica.Auditor(m.Epoch.Number, verified)
	m.auditor.Inspect = m.inspect
}

// StageFirst gives Litestream the increment after b as its last local file, and pins the WAL until it has continued from there.
func (p *Primary) StageFirst(e *replica.Epoch, b *localfile.Base) (increment []byte, err error) {
	p.pinMu.Lock()
	defer p.pinMu.Unlock()
	defer func() {
		if err != nil {
			p.DB.Unpin()
			p.Dir.RemoveStaging()
		}
	}()
	if err := p.DB.Pin(); err != nil {
		return nil, err
	}
	if increment, err = p.stageStamped(e, b.Stamp, b.Changed, b.TXID+1); err == nil {
		p.pinnedAt = b.TXID + 1
	}
	return increment, err
}

// stageStamped writes the local file from which Litestream continues at the start of a stamped file's WAL, which must be pinned.
func (p *Primary) stageStamped(e *replica.Epoch, stamp dbfile.Stamp, changed []uint32, txid uint64) ([]byte, error) {
	increment, err := p.DB.FirstIncrement(stamp, changed, txid)
	if err != nil {
		return nil, err
	}
	return increment, p.Dir.Stage(e.Number, txid, increment)
}

// StoreLink does nothing once it has succeeded.
func (m *Monitor) StoreLink(ctx context.Context) error {
	var l *link
	m.update(func() { l = m.link })
	if l == nil {
		return nil
	}
	ctx, cancel := m.connected(ctx)
	defer cancel()
	err := m.p.Replica.PointTo(ctx, m.Epoch.Number, l.Base, l.increment)
	if errors.Is(err, replica.ErrDamaged) {
		m.ReportDamage(err)
	}
	if err != nil {
		return fmt.Errorf("continue epoch %d: %w", l.Epoch, err)
	}
	m.update(func() { m.link, m.txid, m.uploaded, m.audited = nil, l.TXID, l.TXID+1, false })
	m.auditNow.Send()
	return nil
}

func (m *Monitor) isLinked() (linked bool) {
	m.update(func() { linked = m.linked })
	return linked
}

// copyBases makes the epoch independent of the earlier ones. It first lets the audits confirm those.
func (m *Monitor) copyBases(ctx context.Context) {
	unconfirmed := func(m *Monitor) (pending bool) {
		m.update(func() { pending = m.txid == 0 || !m.audited })
		return pending
	}
	for pause, backoff := time.Duration(0), time.Second; m.isLinked() && wait.Sleep(ctx, pause); {
		listed, all := m.files.recorded(), m.withStreams()
		pause = replica.ClaimPoll
		if !listed || slices.ContainsFunc(all, unconfirmed) {
			continue
		}
		err := copyEach(ctx, all)
		if err == nil {
			m.p.Log.Info("copied the earlier epoch's files inside the bucket", "epoch", m.Epoch.Number)
			m.update(func() { m.linked = false })
			m.beatNow.Send()
		} else if ctx.Err() == nil {
			m.p.Log.Warn("cannot copy the earlier epoch's files, so that epoch is kept", "error", err)
			pause, backoff = backoff, min(2*backoff, prunePeriod)
		}
	}
}

func copyEach(ctx context.Context, all []*Monitor) error {
	for _, m := range all {
		if err := m.p.Replica.CopyBase(ctx, m.Epoch.Number); err != nil {
			return err
		}
	}
	return nil
}

// awaitCopies gives a primary that stops a moment to leave a plain Litestream replica behind.
func (m *Monitor) awaitCopies() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	_ = wait.Until(ctx, samplePeriod, func() bool { return !m.isLinked() }) // otherwise the next primary copies them
}
