package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// auditRetry is the time between audits that give no verdict.
const auditRetry = 2 * time.Second

// verdict is what the audits of a term have found.
type verdict struct {
	began    time.Time // of the audit that gave it; zero before the first
	problem  error
	failure  error // why the latest audits gave none
	failures int
}

// needsBackup reports whether a new base backup would make the archive restorable.
func (v verdict) needsBackup() bool {
	return archive.IsDamage(v.problem) || errors.Is(v.problem, archive.ErrNoBackup)
}

// text returns that of the alarm, or "".
func (v verdict) text() string {
	switch {
	case errors.Is(v.problem, archive.ErrNoBackup):
		return "nothing can be restored until a base backup has finished"
	case v.needsBackup():
		return fmt.Sprintf("a restore would fail until a new base backup has finished: %v", v.problem)
	case v.problem != nil:
		return v.problem.Error()
	case v.failures > 1:
		return fmt.Sprintf("cannot check that the archive is complete: %v", v.failure)
	}
	return ""
}

func (t *term) lastVerdict() verdict {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.verdict
}

// keepAuditing audits the archive every archive.check_every, and stores changed settings at once.
func (t *term) keepAuditing(ctx context.Context, a *archive.Archive, shipper *ship.Shipper) {
	go func() {
		for tick(ctx, nil) {
			_ = t.config.store(ctx, t, a, false) // the next audit reports a failure
		}
	}()
	for delay := time.Duration(0); wait.ForSignal(ctx, delay, t.auditNow); {
		delay = t.settings.policy.CheckEvery
		if t.audit(ctx, a, shipper, false) != nil {
			delay = min(delay, auditRetry)
		}
	}
}

// audit checks that a restore would bring back all that is stored, and repairs what it can. It
// returns an error if it could not find out.
func (t *term) audit(ctx context.Context, a *archive.Archive, shipper *ship.Shipper, thorough bool) error {
	began := time.Now()
	found, err := shipper.Audit(ctx, thorough)
	if err == nil {
		err = t.config.store(ctx, t, a, true)
	}
	if len(found.Repaired) > 0 {
		t.service.Log.Warn("uploaded files again that the archive had lost", "count", len(found.Repaired), "first", slices.Min(found.Repaired))
		debug.FreeOSMemory()
	}
	if ctx.Err() != nil || err != nil && shipper.Status().Err != nil { // archive-failing covers that
		return errors.Join(err, ctx.Err())
	}
	if before := t.lastVerdict(); err == nil && began.After(before.began) && !t.isOwnGap(found.Problem) {
		t.noteLoss(auditLoss(before, found))
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch v := &t.verdict; {
	case err != nil:
		v.failure, v.failures = err, v.failures+1
	case began.After(v.began):
		if len(found.Repaired) > 0 || (found.Problem == nil) != (v.problem == nil) {
			t.stale.Store(true)
			wait.Signal(t.requests.wake)
		}
		*v = verdict{began: began, problem: found.Problem}
	}
	t.service.Wake()
	return err
}

// configCopy keeps the primary's configuration files and the cluster's description in the archive.
type configCopy struct {
	mu     sync.Mutex
	files  archive.ConfigFiles // nil unless stored
	stored archive.Settings
}

// store uploads the files if they have changed or, with check, if the archive has lost them.
func (c *configCopy) store(ctx context.Context, t *term, a *archive.Archive, check bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	st := t.shipping()
	if st.Stored == 0 || st.Err != nil {
		return st.Err
	}
	files := t.service.Postgres.ConfigFiles(ctx)
	if len(files) == 0 {
		return nil
	}
	if describe := t.service.Describe; describe != nil {
		files[archive.DescriptionFile] = describe()
	}
	if c.files != nil && maps.EqualFunc(files, c.files, slices.Equal) {
		if !check {
			return nil
		}
		if there, err := a.HasSettings(ctx, c.stored); there || err != nil {
			return err
		}
	}
	stored, err := a.PutSettings(ctx, t.timeline, st.Stored, files)
	if err != nil {
		return fmt.Errorf("store the configuration files: %w", err)
	}
	c.files, c.stored = files, stored
	return nil
}

// forget makes the next store upload the files, so that they are no older than a new backup.
func (c *configCopy) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.files = nil
}
