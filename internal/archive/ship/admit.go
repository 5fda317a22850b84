package ship

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// ErrSuperseded means that this server was deposed, was rolled back to an
// earlier state, or is a copy. The shipper then writes no WAL.
var ErrSuperseded = archiveapi.ErrDiverged

const (
	// compareAgain is how often a refused shipper lists the archive.
	compareAgain = time.Minute
	// maxPause is less than another primary waits for this one's answer.
	maxPause = 2 * time.Second
)

// errResume makes the shipper compare the archive with pg_wal again. It is no failure.
var errResume = errors.New("the archive may have another writer")

// admit returns nil if this primary may continue the archive.
func (s *Shipper) admit(ctx context.Context, x *archive.Index, dir walDir) error {
	c, err := x.Compare(ctx, s.local(dir))
	if err != nil {
		return err
	}
	before := s.Status()
	var standing archive.Standing
	if s.cfg.Standing != nil && !before.Admitted {
		standing = s.cfg.Standing(ctx)
	}
	if before.Diverged != nil {
		standing.Refused = before.Diverged
	}
	c = standing.Judge(c)
	switch standing.Admit(c) {
	case archive.Refuse:
		if standing.Refused != nil && standing.Refused.Rival {
			return &archiveapi.Divergence{Tip: c.Tip, Rival: true}
		}
		return &archiveapi.Divergence{Tip: c.Tip}
	case archive.Ask:
		s.cfg.Log.Info("checking that the archive has no other writer")
		asked := time.Now()
		switch life, err := s.cfg.Archive.AskWriter(ctx, s.cfg.Identity, c.Tip, s.cfg.CheckInterval); {
		case err != nil:
			return err
		case life == archive.Grown && c.Relation == archive.Contained:
			return errResume
		case life == archive.Answered && asked.Before(s.cfg.PredecessorUntil):
			wait.Sleep(ctx, time.Until(s.cfg.PredecessorUntil))
			return errResume
		case life != archive.Silent:
			return &archiveapi.Divergence{Tip: c.Tip, Rival: true}
		}
	}
	if c.Relation == archive.Forked {
		if err := s.cfg.Archive.PutLost(ctx, c.Tip); err != nil {
			return err
		}
	}
	s.update(func(st *Status) { st.Admitted, st.Diverged = true, nil })
	return nil
}

// Compare compares a second archive with pg_wal. Unlike archive.Mirror, it can judge encrypted tails.
func (s *Shipper) Compare(ctx context.Context, a *archive.Archive) (archive.Relation, error) {
	dir, err := openWALDir(s.cfg)
	if err != nil {
		return archive.Unknown, err
	}
	oldest, err := dir.oldest(s.Status().Durable)
	if err != nil {
		return archive.Unknown, err
	}
	w, err := s.listFrom(ctx, a, dir, oldest)
	if err != nil {
		return archive.Unknown, err
	}
	c, err := w.Compare(ctx, s.local(dir))
	return c.Relation, err
}

// refuse records a divergence, and waits until another comparison is worth its listing.
func (s *Shipper) refuse(ctx context.Context, d *archiveapi.Divergence) {
	first := s.Status().Diverged == nil
	s.update(func(st *Status) { st.Admitted = false })
	if !s.confirmed(ctx) {
		return
	}
	s.update(func(st *Status) { st.Diverged = d })
	if first && !d.Rival {
		if err := s.cfg.Archive.NoteRefusal(ctx); err != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("cannot note in the archive that this cluster has another history", "error", err)
		}
	}
	for began := time.Now(); time.Since(began) < compareAgain && wait.Sleep(ctx, maxRetry); {
		if _, err := s.cfg.Archive.ReadIdentity(ctx); err != nil { // it may have been moved away
			return
		}
	}
}

// confirmed waits for Config.AwaitConfirmed. A deposed primary's ctx ends first.
func (s *Shipper) confirmed(ctx context.Context) bool {
	if s.cfg.AwaitConfirmed != nil {
		s.cfg.AwaitConfirmed(ctx)
	}
	return ctx.Err() == nil
}

// answer tells a primary that asks that the archive has a writer. last is what it saw before.
func (s *Shipper) answer(ctx context.Context, last *archive.Question) error {
	stop := s.failIfSlow()
	q, err := s.cfg.Archive.ReadQuestion(ctx)
	stop()
	if err != nil || q.Answered && q == *last {
		return err
	}
	if err := s.checkIdentity(ctx); err != nil { // an empty mount point stays empty
		return err
	}
	*last = q
	if !q.Answered {
		*last, _ = s.cfg.Archive.Answer(ctx, q) // a bucket that forbids overwriting still archives
	}
	return nil
}

// awaitUpload is await for an upload. It fails once the process has stood still, or an audit has
// found other WAL, since the archive was last compared.
func (s *Shipper) awaitUpload(ctx context.Context, ready func(Status, mark) bool) (Status, mark, error) {
	st, target, err := s.await(ctx, func(st Status, target mark) bool { return s.doubt.Load() || ready(st, target) })
	if err == nil && s.doubt.Load() {
		err = errResume
	}
	return st, target, err
}

func (s *Shipper) local(dir walDir) archive.LocalWAL {
	own := archive.LocalWAL{History: dir.history, Read: dir.read, Passed: dir.hasAfter}
	if s.cfg.Starts != nil {
		own.Starts = s.cfg.Starts()
	}
	return own
}
