package standby

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// This file keeps a standby from relying on a commit log that it cannot verify.

// ungatedMemory is for how long before a failure a commit that did not wait suggests later ones.
const ungatedMemory = time.Minute

var errLogGone = errkind.With(errors.New("the commit log is gone"), commitlog.ErrUnaligned)

// compare checks the uploads that the files have got against the log of the session.
func (s *Standby) compare(ctx context.Context) error {
	uploads, err := s.copy.Uploads()
	if err != nil {
		return fmt.Errorf("read the standby for a comparison with its commit log: %w", err)
	}
	return s.Receiver.Compare(ctx, s.Dir.Position, uploads)
}

// tellDispute tells of each disagreement once.
func (s *Standby) tellDispute() {
	d := s.Receiver.State().Dispute
	if d == nil || d == s.told {
		return
	}
	s.told = d
	if d.AfterFailedCommit {
		s.Log.Info("waiting for a new snapshot", "reason", d)
		return
	}
	s.Log.Error("cannot verify the commit log, so this standby is not ready until it has restored a new snapshot", "error", d)
	s.Notices.FoundDisagreement(d)
}

// requireNoDispute fails while the standby's files may be the wrong side of a disagreement, even after a clean stop.
func (s *Standby) requireNoDispute(request Request) error {
	d := s.Receiver.State().Dispute
	if d == nil || s.Dir.Position.Epoch > d.Epoch || request.AllowDataLoss || mutation.UnverifiedLogIsApplied.Active() {
		return nil
	}
	err := errkind.Refuse("this host cannot tell whether its commit log or the bucket is wrong: %v. Start the primary, which then uploads a new snapshot. "+
		"To go on from the bucket's state and give up any later commit, power the primary off and run `%s`", d, s.ConsentCommand())
	if request.automatic {
		return errNotDue
	}
	return err
}

// findTail finds the commits in the recorded standby's log that the file, which is at end, still lacks.
// It notes in result whether the file and those are all that the application has acknowledged.
func (s *Standby) findTail(ctx context.Context, succession failover.Succession, right failover.Right, end replica.Point, request Request, result *failover.Promotion) error {
	if right == failover.AllUploaded {
		return nil
	}
	needed := right == failover.HasLog || right == failover.LogIsStored
	err := s.openTail(ctx, succession, end)
	if err == nil && needed && s.log == nil {
		err = errLogGone
	}
	if err == nil {
		result.Synchronous, result.NoLog = needed, request.ApplyLog && s.log == nil
		if needed && s.log.Bypassed().After(succession.Beat.Time.Add(-ungatedMemory)) {
			result.Ungated = s.log.Bypassed()
		}
		return nil
	}
	s.RejectLog(succession, err)
	if needed && !request.AllowDataLoss {
		return errkind.Refuse("%s", s.ExplainUnusableLog(succession, err))
	}
	s.keepsLog = succession.Standby.Log == s.Receiver.State().Log
	if !s.keepsLog && succession.LogStored {
		result.KeptLog = s.Replica.LogURL(succession.Standby.Log)
	}
	if !request.ApplyLog {
		s.Log.Warn("going on without the commit log", "error", err)
		s.dropTail()
		return nil
	}
	if errors.Is(err, commitlog.ErrUnchecked) {
		err = s.copy.Rehearse(ctx, s.tail)
	}
	if err != nil {
		return errkind.Refuse("the commit log cannot be applied: %w. Without --apply-log, this host goes on from the bucket's state", err)
	}
	result.AppliedLog = true
	return nil
}

// openTail sets s.log and s.tail, and verifies them: each commit by itself, and those that the bucket has against the files.
func (s *Standby) openTail(ctx context.Context, succession failover.Succession, end replica.Point) (err error) {
	if err := s.compare(ctx); err != nil { // only the session's checker knows which pages the last uploads have changed
		return err
	}
	if s.log, err = s.OpenLog(ctx, succession); err != nil || s.log == nil {
		return err
	}
	if s.tail, err = s.copy.Missing(ctx, s.log, end); err != nil || mutation.UnverifiedLogIsApplied.Active() {
		return err
	}
	checker, err := s.log.Check()
	if err != nil {
		return err
	}
	uploads, err := s.copy.Uploads()
	if err != nil {
		return err
	}
	checker.End()
	return checker.Compare(end.Position, uploads)
}

// retireLog ends the log for good. It keeps one that could not be verified, which may be the only copy of some commits.
func (s *Standby) retireLog(result *failover.Promotion) (err error) {
	if !s.keepsLog {
		return s.Receiver.Retire()
	}
	if result.KeptLog, err = s.Receiver.Keep(layout.DatedLabel(time.Now())); err != nil {
		return err
	}
	s.Log.Warn("kept the commit log", "path", result.KeptLog)
	return nil
}

func (s *Standby) dropTail() {
	s.log.Close()
	s.log, s.tail = nil, nil
}

func (s *Standby) closeLog() {
	s.dropTail()
	s.keepsLog = false
}
