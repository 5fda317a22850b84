package ship

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	minRetry = 50 * time.Millisecond
	maxRetry = 2 * time.Second
	// With Config.CheckInterval, this bounds how long a silent bucket goes unnoticed.
	checkTimeout = 5 * time.Second

	batchBytes   = 32 << 20
	cleanupDelay = time.Second
	// uncleanedSegments is how far the deletion of tails is assumed to lag behind the uploads.
	uncleanedSegments = 2 * archive.MaxBatch
)

// upload works until the first error. Each call learns from the bucket where to
// resume, so a retry, a restart and a failover are the same case.
func (s *Shipper) upload(ctx context.Context, dir walDir) error {
	s.doubt.Store(false)
	if _, err := s.claim(ctx); err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	resumed := make(chan struct{})
	g.Go(func() error { return s.checkBucket(ctx, resumed) })
	g.Go(func() error {
		if err := s.resume(ctx, dir); err != nil {
			return err
		}
		close(resumed)
		resumedAt := s.Status().Archived
		g.Go(func() error { return s.uploadSegments(ctx, dir) })
		g.Go(func() error { return s.deleteTails(ctx, dir, resumedAt) })
		return s.uploadTails(ctx, dir)
	})
	return g.Wait()
}

// failIfSlow reports a slow answer as a failure but keeps waiting, so that a
// saturated link does not abort the uploads that saturate it.
func (s *Shipper) failIfSlow() (stop func() bool) {
	return time.AfterFunc(checkTimeout, func() { s.fail(fmt.Errorf("%s did not answer within %s", s.cfg.Archive.URL(), checkTimeout)) }).Stop
}

func (s *Shipper) claim(ctx context.Context) (created bool, err error) {
	defer s.failIfSlow()()
	return s.cfg.Archive.Claim(ctx, s.cfg.Identity)
}

func (s *Shipper) checkIdentity(ctx context.Context) error {
	created, err := s.claim(ctx)
	if created && err == nil {
		return fmt.Errorf("the archive at %s was deleted, or only its identity: continuing", s.cfg.Archive.URL())
	}
	return err
}

// checkBucket notices an outage, or an emptied bucket, with one GET. Once this is the
// archive's writer, it reads the question in place of the identity.
func (s *Shipper) checkBucket(ctx context.Context, resumed <-chan struct{}) (err error) {
	var last archive.Question
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-resumed:
			resumed = nil
		case <-time.After(s.cfg.CheckInterval):
		}
		if resumed == nil {
			err = s.answer(ctx, &last)
		} else {
			err = s.checkIdentity(ctx)
		}
		if err != nil {
			return err
		}
		s.advance(func(*Status) {})
	}
}

// resume finds where the archive ends along this primary's history, and stores
// the history files before any WAL that needs them.
func (s *Shipper) resume(ctx context.Context, dir walDir) error {
	_, target, err := s.await(ctx, func(_ Status, target mark) bool { return target.lsn > 0 })
	if err != nil {
		return err
	}
	oldest, err := dir.oldest(target.lsn)
	if err != nil {
		return err
	}
	w, err := s.listFrom(ctx, s.cfg.Archive, dir, oldest)
	if err != nil {
		return err
	}
	last := w.LastArchived()
	if err := s.admit(ctx, w.Index, dir); err != nil {
		return err
	}
	if err := s.cfg.Archive.PutHistory(ctx, dir.history, last.Timeline); err != nil {
		return err
	}
	next := cmp.Or(last.End, min(oldest, cmp.Or(w.End.Floor(s.size), oldest)))
	if next < oldest {
		if err := s.bridge(ctx, w, next, oldest); err != nil {
			return err
		}
		next = oldest
	}
	stored, _ := w.Reach(next)
	s.advance(func(st *Status) { st.Archived, st.Stored = next, stored })
	return nil
}

// listFrom lists a from pg_wal's oldest position on, or all of it if it ends before that.
func (s *Shipper) listFrom(ctx context.Context, a *archive.Archive, dir walDir, oldest xlog.LSN) (w *archive.Stream, err error) {
	for _, from := range []xlog.Segment{dir.segment(oldest - 1), {}} {
		x, err := a.ListWAL(ctx, s.cfg.Identity, from)
		if err != nil {
			return nil, err
		}
		if w = x.Stream(dir.history); w.LastArchived().End != 0 {
			break
		}
	}
	return w, nil
}

func ignoreUnreadable(err error) error {
	if archive.IsDamage(err) || errors.Is(err, archive.ErrEncrypted) {
		return nil
	}
	return err
}

// bridge deals with unarchived segments that pg_wal no longer has. It rebuilds
// those that tails cover, and records the rest as a gap.
func (s *Shipper) bridge(ctx context.Context, w *archive.Stream, from, to xlog.LSN) error {
	reach, _ := w.Reach(from)
	err := w.Walk(ctx, from, min(reach, to).Floor(s.size), func(segment xlog.Segment, data []byte) error {
		return s.cfg.Archive.PutSegments(ctx, []archive.SegmentData{{Segment: segment, Data: data}})
	})
	if ignoreUnreadable(err) != nil { // unreadable tails stay in place for a restore
		return err
	}
	gap := archive.Gap{Start: reach, End: to, Key: w.Key(reach), Recorded: true}
	if reach >= to || slices.Contains(s.Status().Gaps, gap) {
		return nil
	}
	if err := s.cfg.Archive.PutGap(ctx, w.Segment(reach), to); err != nil {
		return err
	}
	s.cfg.Log.Error("WAL was removed before it was archived; a new base backup is needed", "from", reach, "to", to)
	s.update(func(st *Status) { st.Gaps = append(st.Gaps, gap) })
	return nil
}

func (s *Shipper) uploadSegments(ctx context.Context, dir walDir) error {
	// The first goes alone: it may follow a gap or start the archive, where a
	// reader could not tell an interrupted batch from lost segments.
	for limit := 1; ; limit = min(archive.MaxBatch, max(1, int(batchBytes/s.size))) {
		st, target, err := s.awaitUpload(ctx, func(st Status, target mark) bool { return st.Archived+s.size <= target.lsn })
		if err != nil {
			return err
		}
		var batch []archive.SegmentData
		end := st.Archived
		for ; end+s.size <= target.lsn && len(batch) < limit; end += s.size {
			data, err := dir.read(end, end+s.size)
			if err != nil {
				return err
			}
			batch = append(batch, archive.SegmentData{Segment: dir.segment(end), Data: data})
		}
		if err := s.cfg.Archive.PutSegments(ctx, batch); err != nil {
			return err
		}
		s.advance(func(st *Status) { st.Archived, st.LastUpload = end, time.Now() })
	}
}

// tailIsDue reports whether a tail is the quickest way forward. Otherwise the
// target ends a segment or lies beyond a whole one, and segments are.
func (s *Shipper) tailIsDue(st Status, target mark) bool {
	segment := target.lsn.Floor(s.size)
	return st.Stored < target.lsn && target.lsn > segment && st.Stored+s.size > segment
}

// uploadTails uploads one object at a time, so that losing the host never
// leaves a hole between tails.
func (s *Shipper) uploadTails(ctx context.Context, dir walDir) error {
	var sum archive.RunningDigest
	var summed xlog.Segment
	for {
		st, target, err := s.awaitUpload(ctx, s.tailIsDue)
		if err != nil {
			return err
		}
		segment := dir.segment(st.Stored)
		if target.lsn > segment.End {
			target = mark{lsn: segment.End}
		}
		if segment != summed {
			sum, summed = archive.RunningDigest{}, segment
		}
		from := segment.Start + sum.Length // before st.Stored after a resume
		data, err := dir.read(from, target.lsn)
		if err != nil {
			return err
		}
		if err := s.cfg.Archive.PutTail(ctx, segment, s.cfg.Epoch, st.Stored, data[st.Stored-from:], target.lastCommit, sum.Add(data)); err != nil {
			return err
		}
		s.advance(func(st *Status) { st.Stored, st.LastUpload = max(st.Stored, target.lsn), time.Now() })
	}
}

// firstUncleaned returns the segment from which on an earlier writer may have left tails. A listing
// of all tails would pass every one that a versioned bucket has ever had.
func (s *Shipper) firstUncleaned(ctx context.Context, dir walDir, resumedAt xlog.LSN) xlog.Segment {
	if bucket.VersioningOf(ctx, s.cfg.Archive.Bucket) == bucket.VersioningOff {
		return xlog.Segment{}
	}
	return dir.segment(resumedAt - min(resumedAt, uncleanedSegments*s.size))
}

// deleteTails cleans up after stored segments. A bucket that forbids deletion
// still archives.
func (s *Shipper) deleteTails(ctx context.Context, dir walDir, resumedAt xlog.LSN) error {
	var cleaned xlog.LSN
	from := s.firstUncleaned(ctx, dir, resumedAt)
	for failing := false; ; {
		st, _, err := s.await(ctx, func(st Status, _ mark) bool { return st.Archived > cleaned })
		wait.Sleep(ctx, cleanupDelay) // a last tail may be on its way
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		err = s.cfg.Archive.DeleteTails(ctx, s.cfg.Identity, dir.history, from)
		if err == nil || from.End == 0 {
			from = dir.segment(st.Archived - 1)
		}
		if err != nil && !failing && ctx.Err() == nil {
			s.cfg.Log.Warn("cannot delete WAL tail objects", "error", err)
		}
		cleaned, failing = st.Archived, err != nil
		if s.Status().Archived == cleaned {
			debug.FreeOSMemory() // segment buffers would stay resident in an idle agent for minutes
		}
	}
}
