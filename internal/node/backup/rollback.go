package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// This file has what a rollback needs of the archive.

// RestoreError is a failed restore in a worker.
type RestoreError struct {
	Kind api.FailureKind
	Text string
}

func (e *RestoreError) Error() string { return e.Text }

// KindOf classifies an error.
func KindOf(err error) api.FailureKind {
	is := func(targets ...error) bool {
		return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
	}
	switch failed, ok := errors.AsType[*RestoreError](err); {
	case ok:
		return failed.Kind
	case archive.IsDamage(err), is(restore.ErrRecovery):
		return api.FailureDamage
	case is(restore.ErrUnreachable, restore.ErrInvalid, archive.ErrNoBackup, archive.ErrEncrypted, bucket.ErrDenied):
		return api.FailureInvalid
	case is(restore.ErrNoSpace):
		return api.FailureNoSpace
	}
	return ""
}

// RestoreOrder says what to restore. Without Dir, the target is only located.
type RestoreOrder struct {
	Target      archiveapi.Target
	Backup      string
	Timeline    xlog.Timeline
	AgeIdentity []byte // in place of archive.age_identity_file

	Dir, TablespacePrefix string
	Tablespaces           map[string]string

	SequencesAfter *archiveapi.Location // asks for these in place of a restore
}

// Locate finds a target in the archive.
func (s *Service) Locate(ctx context.Context, o RestoreOrder) (archiveapi.Location, error) {
	r, err := s.restoreInWorker(ctx, o, func(archiveapi.Progress) {})
	return r.Location, err
}

// SequencesAfter runs restore.SequencesAfter.
func (s *Service) SequencesAfter(ctx context.Context, at archiveapi.Location, ageIdentity []byte) (xlog.SequenceLogs, error) {
	r, err := s.restoreInWorker(ctx, RestoreOrder{SequencesAfter: &at, AgeIdentity: ageIdentity}, func(archiveapi.Progress) {})
	return xlog.IndexSequenceLogs(r.Sequences), err
}

// RestoreStandby fills o.Dir with restore.Standby.
func (s *Service) RestoreStandby(ctx context.Context, o RestoreOrder, progress archive.ProgressFunc) (restore.Result, error) {
	r, err := s.restoreInWorker(ctx, o, progress)
	r.Restored.Limits = r.Limits
	return r.Restored, err
}

func (s *Service) restoreInWorker(ctx context.Context, o RestoreOrder, progress archive.ProgressFunc) (result, error) {
	c, _ := s.current()
	if c.URL == "" {
		return result{}, ErrNotConfigured
	}
	from := archiveOptions(c.Archive)
	from.AgeIdentity = o.AgeIdentity
	r, err := s.runWorker(ctx, order{Archive: from, Restore: &o}, progress)
	if ctx.Err() != nil {
		return r, context.Cause(ctx)
	}
	if r.Error != "" {
		err = &RestoreError{cmp.Or(r.Kind, api.FailureOutage), r.Error}
	}
	return r, err
}

func (w *worker) restore(ctx context.Context, a *archive.Archive, r *result) (err error) {
	x := w.Restore
	if x.SequencesAfter != nil {
		logs, err := restore.SequencesAfter(ctx, a, *x.SequencesAfter, w.progress)
		r.Sequences = slices.Collect(maps.Values(logs))
		return err
	}
	o := restore.Options{Dir: x.Dir, Target: x.Target, Backup: x.Backup, Timeline: x.Timeline, Tablespaces: x.Tablespaces, TablespacePrefix: x.TablespacePrefix,
		BinDir: w.BinDir, OSUser: w.OSUser, Jobs: jobCPUs(), Progress: w.progress, Settings: besideServer}
	if x.Dir == "" {
		o.Wait = listWait
		r.Location, err = restore.Locate(ctx, a, o)
		return err
	}
	r.Restored, err = restore.Standby(ctx, a, o)
	r.Limits = r.Restored.Limits
	return err
}

// CheckUndoable uploads every commit so far, and fails unless the archive can restore them.
func (s *Service) CheckUndoable(ctx context.Context) error {
	if s.Status().URL == "" {
		return ErrNotConfigured
	}
	err := retry(ctx, FirstUploadWait, func() error {
		_, err := s.call(ctx, s.Self, Request{Op: OpFlush})
		return err
	})
	switch st := s.Status(); {
	case st.Error != "":
		return fmt.Errorf("WAL archiving is failing, so a rollback could not be undone: %s", st.Error)
	case err != nil:
		return fmt.Errorf("the archive does not catch up, so a rollback could not be undone: %w", err)
	case st.Unrestorable != "":
		return fmt.Errorf("the archive cannot restore the present state, so a rollback could not be undone: %s", st.Unrestorable)
	}
	return nil
}

// FinishForRollback waits until the archive has all WAL of the stopped primary, and records there
// that a rollback is about to give it up.
func (s *Service) FinishForRollback(ctx context.Context, within time.Duration) (cluster.Point, error) {
	c, _ := s.current()
	if c.URL == "" {
		return cluster.Point{}, ErrNotConfigured
	}
	if err := retry(ctx, within, func() error { return s.drain(ctx) }); err != nil {
		return cluster.Point{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	a, catalog, err := s.openShared(ctx, c, Request{URL: clusterURL(c.URL, s.Cluster)})
	if err != nil {
		return cluster.Point{}, err
	}
	pg, tip := s.State().Postgres, catalog.WAL.Tip()
	_, newest, _ := summarize(catalog)
	switch {
	case len(pg.History) == 0 || tip.Timeline != xlog.History(pg.History).Timeline() || tip.End < xlog.LSN(pg.End):
		return cluster.Point{}, fmt.Errorf("the archive ends at %s on timeline %d, before the primary's WAL", tip.End, tip.Timeline)
	case catalog.NeedsBackup():
		return cluster.Point{}, errors.New("no backup leads to the last commit: run `holdfast backup create`")
	}
	end := cluster.Point{Timeline: tip.Timeline, End: pg.End, LastCommit: Micros(tip.LastCommit)}
	return end, a.PutRollback(ctx, archive.Rollback{Tip: tip, Backup: newest.ID})
}

// Micros converts a commit time for cluster.Point.
func Micros(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMicro()
}

// givenUp returns the end of the history that the last rollback has replaced, unless a forced
// failover has lost more since.
func givenUp(r cluster.ClusterState) archiveapi.Tip {
	forcedSince := slices.ContainsFunc(r.Chain, func(b cluster.Branch) bool { return b.Forced && b.Epoch > r.Rollback.Epoch })
	if !r.Rollback.Committed() || forcedSince {
		return archiveapi.Tip{}
	}
	return archiveapi.Tip{Timeline: r.Rollback.GivenUp.Timeline, End: xlog.LSN(r.Rollback.GivenUp.End)}
}

// rolledBack returns the timelines that chain leaves by a rollback.
func rolledBack(chain []cluster.Branch) (timelines []xlog.Timeline) {
	for i, b := range chain {
		if b.Rollback && i > 0 {
			timelines = append(timelines, chain[i-1].Timeline)
		}
	}
	return timelines
}
