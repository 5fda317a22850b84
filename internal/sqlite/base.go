package sqlite

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// link is what a monitor must store before Litestream can continue from a base.
type link struct {
	replica.Base
	increment []byte
}

// vetBases removes the bases that are worse than a snapshot. last is the old primary's last heartbeat.
func (n *node) vetBases(ctx context.Context, bases map[string]*base, last replica.Heartbeat) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // the application is waiting
	defer cancel()
	names := slices.Collect(maps.Keys(bases))
	errs := make([]error, len(names))
	var checks sync.WaitGroup
	for i, name := range names {
		b := bases[name]
		b.trusted = b.Trusted(last)
		checks.Go(func() { errs[i] = n.replica.CheckBase(ctx, b.Base, b.stamp.Size) })
	}
	checks.Wait()
	for i, err := range errs {
		// A slow bucket is the worst time for a snapshot, but a chain of links that is not checked has no end.
		if errors.Is(err, replica.ErrTooScattered) || errors.Is(err, replica.ErrDamaged) || err != nil && last.Linked {
			n.Log.Info("uploading a snapshot", "reason", err)
			delete(bases, names[i])
		}
	}
}

// buildOn has a monitor that has not started begin its empty epoch with b. If that fails, it begins with a snapshot.
func (m *monitor) buildOn(b *base) {
	if b == nil {
		return
	}
	increment, err := m.p.writer.stageFirst(m.epoch, b)
	if err != nil {
		m.p.Log.Warn("uploading a snapshot", "reason", err)
		return
	}
	m.link, m.auditor = &link{b.Base, increment}, m.p.replica.Auditor(m.epoch.Number, b.trusted)
	m.auditor.Inspect = m.inspect
}

// stageFirst gives Litestream the increment after b as its last local file, and pins the WAL until it has continued from there.
func (p *primary) stageFirst(e *replica.Epoch, b *base) (increment []byte, err error) {
	p.pinMu.Lock()
	defer p.pinMu.Unlock()
	defer func() {
		if err != nil {
			p.db.Unpin()
			p.dir.removeStaging()
		}
	}()
	if err := p.db.Pin(); err != nil {
		return nil, err
	}
	if increment, err = p.stageStamped(e, b.stamp, b.TXID+1); err == nil {
		p.pinnedAt = b.TXID + 1
	}
	return increment, err
}

// stageStamped writes the local file from which Litestream continues at the start of a stamped file's WAL, which must be pinned.
func (p *primary) stageStamped(e *replica.Epoch, stamp dbfile.Stamp, txid uint64) ([]byte, error) {
	increment, err := p.db.FirstIncrement(stamp, txid)
	if err != nil {
		return nil, err
	}
	return increment, p.dir.stage(e.Number, txid, increment)
}

// storeLink does nothing once it has succeeded.
func (m *monitor) storeLink(ctx context.Context) error {
	var l *link
	if m.update(func() { l = m.link }); l == nil {
		return nil
	}
	ctx, cancel := m.connected(ctx)
	defer cancel()
	err := m.p.replica.Link(ctx, m.epoch.Number, l.Base, l.increment)
	if errors.Is(err, replica.ErrDamaged) {
		m.reportDamage(err)
	}
	if err != nil {
		return fmt.Errorf("continue epoch %d: %w", l.Epoch, err)
	}
	m.update(func() { m.link, m.txid, m.uploaded, m.audited = nil, l.TXID, l.TXID+1, false })
	m.auditNow.send()
	return nil
}

func (m *monitor) isLinked() (linked bool) {
	m.update(func() { linked = m.linked })
	return linked
}

// copyBases makes the epoch independent of the earlier ones. It first lets the audits confirm those.
func (m *monitor) copyBases(ctx context.Context) {
	unconfirmed := func(m *monitor) (pending bool) {
		m.update(func() { pending = m.txid == 0 || !m.audited })
		return pending
	}
	for pause, backoff := time.Duration(0), time.Second; m.isLinked() && wait.Sleep(ctx, pause); {
		listed, all := m.files.recorded(), []*monitor{m}
		for _, f := range m.files.list() {
			all = append(all, f.current.Load())
		}
		if pause = claimPoll; !listed || slices.ContainsFunc(all, unconfirmed) {
			continue
		}
		err := copyEach(ctx, all)
		if err == nil {
			m.p.Log.Info("copied the earlier epoch's files inside the bucket", "epoch", m.epoch.Number)
			m.update(func() { m.linked = false })
			m.beatNow.send()
		} else if ctx.Err() == nil {
			m.p.Log.Warn("cannot copy the earlier epoch's files, so that epoch is kept", "error", err)
			pause, backoff = backoff, min(2*backoff, prunePeriod)
		}
	}
}

func copyEach(ctx context.Context, all []*monitor) error {
	for _, m := range all {
		if err := m.p.replica.CopyBase(ctx, m.epoch.Number); err != nil {
			return err
		}
	}
	return nil
}

// awaitCopies gives a primary that stops a moment to leave a plain Litestream replica behind.
func (m *monitor) awaitCopies() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	_ = wait.Until(ctx, samplePeriod, func() bool { return !m.isLinked() }) // otherwise the next primary copies them
}
