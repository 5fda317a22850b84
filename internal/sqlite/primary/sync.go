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
	syncRetry = 100 * time.Millisecond
	// sharedLimit bounds a request that callers share, because later callers wait for it.
	sharedLimit = 2 * replica.RequestTimeout
)

// sync returns once every earlier commit would survive the loss of this host. It outlasts a change of epoch, but not the end of the run.
func (p *Primary) sync(ctx, run context.Context) (replica.Position, error) {
	var cause error
	for {
		m := p.monitor.Load()
		if m == nil {
			return replica.Position{}, errkind.Refuse("this host is not the primary of %s yet: try again in a moment", p.host.Shown)
		}
		if files := p.captured.Load(); files != nil {
			files.AwaitCoverage(ctx)
		}
		at, err := m.sync(ctx)
		if err == nil || errors.Is(err, errkind.ErrRefused) {
			return at, err
		}
		if ctx.Err() == nil && m.life.Err() == nil {
			cause = err
		}
		if run.Err() != nil {
			return at, errkind.Refuse("this host stopped being the primary of %s before the commits were confirmed", p.host.Shown)
		}
		if !wait.Sleep(ctx, syncRetry) {
			return at, fmt.Errorf("the commits are not confirmed in %s yet: %w", p.host.Replica.URL(), cmp.Or(m.obstacle(), cause, errors.New("the bucket is slow or does not answer")))
		}
	}
}

// sync uploads and then lists, while a promotion claims and then reads the files. So any later primary has that upload.
func (m *monitor) sync(ctx context.Context) (replica.Position, error) {
	at, err := m.secured(ctx, true)
	if err != nil {
		return replica.Position{}, err
	}
	ctx, end := routine.Within(ctx, m.life)
	defer end()
	if err := m.claimCheck.Do(ctx, m.requireNoClaim); err != nil {
		return replica.Position{}, err
	}
	return at, nil
}

// secured returns a position in the bucket that has every earlier commit, and withFiles every file that has been closed.
func (m *monitor) secured(ctx context.Context, withFiles bool) (replica.Position, error) {
	ctx, end := routine.Within(ctx, m.life)
	defer end()
	writer := m.primary.writer
	if err := writer.Secure(ctx, withFiles); err != nil {
		return replica.Position{}, err
	}
	at := replica.Position{Epoch: m.epoch.Number, TXID: writer.Count().ReadBack}
	return at, m.life.Err() // otherwise the writer may have spoken of the next epoch
}

func (m *monitor) requireNoClaim() error {
	ctx, cancel := context.WithTimeout(m.life, sharedLimit)
	defer cancel()
	next, err := m.primary.host.Replica.Successor(ctx, m.epoch)
	if err != nil || next == nil {
		return err
	}
	return errkind.Refuse("%s has claimed epoch %d, so the last commits of this host may be lost", next.Host, next.Number)
}

// obstacle returns the alarm that keeps commits from being confirmed, if there is one.
func (m *monitor) obstacle() error {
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
