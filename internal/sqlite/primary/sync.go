package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	syncPoll  = 2 * time.Millisecond
	syncRetry = 100 * time.Millisecond
	// sharedLimit bounds a request that callers share, because later callers wait for it.
	sharedLimit = 2 * replica.RequestTimeout
)

// sync returns once every earlier commit would survive the loss of this host. It outlasts a change of epoch, but not the end of the run.
func (p *Primary) sync(ctx, run context.Context) (replica.Position, error) {
	var cause error
	for {
		m := p.current.Load()
		if m == nil {
			return replica.Position{}, errkind.Refuse("this host is not the primary of %s yet: try again in a moment", p.Shown)
		}
		at, err := m.sync(ctx)
		if err == nil || errors.Is(err, errkind.ErrRefused) {
			return at, err
		}
		if ctx.Err() == nil && m.life.Err() == nil {
			cause = err
		}
		if run.Err() != nil {
			return at, errkind.Refuse("this host stopped being the primary of %s before the commits were confirmed", p.Shown)
		}
		if !wait.Sleep(ctx, syncRetry) {
			return at, fmt.Errorf("the commits are not confirmed in %s yet: %w", p.Replica.URL(), cmp.Or(m.obstacle(), cause, errors.New("the bucket is slow or does not answer")))
		}
	}
}

// sync uploads and then lists, while a promotion claims and then reads the files. So any later primary has that upload.
func (m *Monitor) sync(ctx context.Context) (replica.Position, error) {
	at, err := m.secured(ctx)
	if err != nil {
		return replica.Position{}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.life, cancel)()
	if err := m.claimCheck.Do(ctx, m.requireNoClaim); err != nil {
		return replica.Position{}, err
	}
	return at, nil
}

// secured returns a position in the bucket that has every earlier commit.
func (m *Monitor) secured(ctx context.Context) (replica.Position, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.life, cancel)()
	if err := m.p.writer.Secure(ctx, m); err != nil {
		return replica.Position{}, err
	}
	at := replica.Position{Epoch: m.Epoch.Number}
	m.update(func() { at.TXID = m.txid })
	return at, nil
}

func (m *Monitor) requireNoClaim() error {
	ctx, cancel := context.WithTimeout(m.life, sharedLimit)
	defer cancel()
	next, err := m.p.Replica.Successor(ctx, m.Epoch)
	if err != nil || next == nil {
		return err
	}
	return errkind.Refuse("%s has claimed epoch %d, so the last commits of this host may be lost", next.Host, next.Number)
}

// obstacle returns the alarm that keeps commits from being confirmed, if there is one.
func (m *Monitor) obstacle() error {
	alarms := m.health().Alarms
	for _, name := range []alarm.Kind{alarm.SQLiteUnrestorable, alarm.SQLiteUnwritable, alarm.SQLiteBucket, alarm.SQLiteLag} {
		for _, a := range alarms {
			if a.Name == name {
				return errors.New(a.String())
			}
		}
	}
	return nil
}

// secure returns once every earlier commit has been read back from the bucket, and the epoch can be restored.
func (m *Monitor) secure(ctx context.Context) error {
	m.urgent.Add(1)
	defer m.urgent.Add(-1)
	recheck := func() error { return m.filesCheck.Do(ctx, m.recheckFiles) }
	if m.health().Ready { // each later file is read back by its name
		recheck = routine.Start(recheck)
	}
	if err := m.files.awaitSearch(ctx); err != nil {
		return err
	}
	began := time.Now()
	for _, each := range m.withStreams() {
		each.UploadNow.Send()
	}
	err := wait.Until(ctx, syncPoll, func() bool {
		through, _ := m.replicatedThrough()
		return through.After(began) && m.health().Ready
	})
	if err == nil {
		err = recheck()
	}
	if h := m.health(); err == nil && h.Has(alarm.SQLiteUnrestorable) {
		return replica.ErrDamaged
	}
	return err
}

// recheckFiles lists the files again. Where that takes many requests, a recent result stands.
func (m *Monitor) recheckFiles() error {
	const filesPerRequest, fewDatabases = 1000, 5
	began, extraRequests := time.Now(), len(m.files.list())/fewDatabases
	for _, each := range m.withStreams() {
		each.update(func() { extraRequests += each.fileCount / filesPerRequest })
	}
	var last time.Time
	m.update(func() { last = m.rechecked })
	if began.Sub(last) < time.Duration(min(extraRequests, 8))*m.timing.Audit {
		return nil
	}
	ctx, cancel := context.WithTimeout(m.life, flushTimeout)
	defer cancel()
	err := m.auditAll(ctx)
	if err == nil {
		m.update(func() { m.rechecked = began })
	} else if errors.Is(err, replica.ErrDamaged) {
		m.auditNow.Send() // which has it repaired
	}
	return err
}

// auditAll fails if a file of the epoch or of one of its streams is missing or damaged.
func (m *Monitor) auditAll(ctx context.Context) error {
	streams := routine.Start(func() error { return m.files.audit(ctx) })
	result, err := m.auditor.Audit(ctx, m.Position(), replica.Minimal, 64<<20)
	streamErr := streams()
	if err != nil {
		return err
	}
	m.update(func() { m.fileCount = len(result.Files) })
	return streamErr
}
