package standby

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// SnapshotWait is how long a restore or a handover waits for the first snapshot of a running primary.
const SnapshotWait = 2 * time.Minute

var (
	errNotDue     = errors.New("the primary is no longer silent")
	errNoSnapshot = errors.New("the primary's first snapshot is not in the bucket yet")
)

// preparePromotion does what can fail or take long while the old primary still runs.
// It ends with the file caught up and its readers locked out.
func (s *Standby) preparePromotion(ctx context.Context, request Request) (h replica.History, err error) {
	if request.Caller != nil {
		var cancel func()
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(request.Caller, cancel)()
	}
	if request.automatic && s.attempts > 0 { // otherwise the claim may wait for the bucket, and arrive when the primary is back
		if err := s.probeWrites(ctx); err != nil {
			return h, err
		}
	}
	if request.automatic {
		err = s.verifyOnce(ctx)
	} else {
		err = s.copy.CheckFile(ctx, request.Planned)
	}
	if err != nil {
		return h, err
	}
	if err := s.awaitFiles(ctx, request); err != nil {
		return h, err
	}
	var logged error
	for began := time.Now(); ; {
		h, err = s.tryPreparing(ctx, request)
		switch waited := time.Since(began); {
		case errors.Is(err, dbfile.ErrLocked) && waited > readerWait, errors.Is(err, errNoSnapshot) && waited > SnapshotWait:
			return h, errkind.Refuse("%w; the primary was left alone", err)
		case !errors.Is(err, dbfile.ErrLocked) && !errors.Is(err, errNoSnapshot):
			return h, cmp.Or(err, ctx.Err())
		case logged == nil || logged.Error() != err.Error():
			logged = err
			s.Log.Info("promotion is waiting", "reason", err)
		}
		if !wait.Sleep(ctx, replica.ClaimPoll) { // short readers get their turn
			return h, ctx.Err()
		}
	}
}

// awaitFiles lets the large files arrive that a planned handover would otherwise wait for with the application stopped.
// It does not wait for those that follow, nor for a primary that has fallen silent.
func (s *Standby) awaitFiles(ctx context.Context, request Request) error {
	directory, isDirectory := s.copy.(*localfile.DirectoryCopy)
	if !request.Planned || !isDirectory {
		return nil
	}
	var awaited []string
	for {
		began := time.Now()
		if err := s.survey(ctx); err != nil || s.known.Current == nil {
			return err
		}
		s.record(began, nil)
		s.assess(ctx)
		if _, beat, err := s.Replica.LastWriter(ctx, s.known.Current); err != nil || !beat.Alive() {
			return err
		}
		late := directory.OnTheirWay()
		if awaited == nil && len(late) > 0 {
			awaited = late
			s.Log.Info("promotion is waiting", "reason", "files are on their way", "files", len(late), "first", late[0])
		}
		if !slices.ContainsFunc(late, func(name string) bool { return slices.Contains(awaited, name) }) {
			return nil
		}
		if !wait.Sleep(ctx, replica.ClaimPoll) {
			return ctx.Err()
		}
	}
}

func (s *Standby) tryPreparing(ctx context.Context, request Request) (replica.History, error) {
	h, err := s.history(ctx)
	if err != nil {
		return h, err
	}
	if err := s.copy.CheckFile(ctx, false); err != nil {
		return h, err
	}
	if request.automatic {
		return h, s.prepareFailover(ctx, h)
	}
	end, err := s.catchUp(ctx, h)
	if err == nil && h.Newest.Number > request.Replaces {
		err = s.RequireDown(ctx, h.Newest)
	}
	if err == nil && request.Planned {
		err = s.checkHandover(ctx, h, end)
	} else if err == nil {
		err = s.checkFailover(ctx, h, request)
	}
	if err != nil {
		return h, err
	}
	return h, s.copy.Hold()
}

// prepareFailover fails with errNotDue unless the primary is gone and this standby may replace it.
func (s *Standby) prepareFailover(ctx context.Context, h replica.History) error {
	if h.Current == nil {
		return errNotDue
	}
	succession, right, err := s.judge(ctx, h, false)
	if err != nil {
		return err
	}
	due := s.Observer.Due(h)
	patience := 3 * failover.PingPeriod
	if right == failover.HasLog && !s.suspects.Load() { // a primary without the bucket gets as long on the link as any other
		patience = s.FenceAfter
	}
	link := s.Receiver.State()
	mayBeCopy := link.Twinned != 0 && s.Clock()-link.Twinned < s.FenceAfter // the primary streams to the original
	switch streamed := mayBeCopy || s.Clock()-link.Heard < patience; {
	case right == failover.NoRight, streamed && succession.Beat.State != replica.Stopped:
		return errNotDue
	case right == failover.HasLog && s.suspects.Load() && h.Newest.Number == succession.Writer.Number:
		return s.copy.Hold() // drain catches up while the link lease runs out
	case !due:
		return errNotDue
	case (right == failover.IsLone || succession.Beat.Alone()) && s.RequireSilent(ctx, succession.Writer, succession.Beat) != nil:
		return errNotDue
	}
	if _, err := s.catchUp(ctx, h); err != nil {
		return err
	}
	return s.copy.Hold()
}

// checkFailover refuses before the claim what drain would refuse after it. A primary that reaches the bucket hands everything over.
func (s *Standby) checkFailover(ctx context.Context, h replica.History, request Request) error {
	succession, right, err := s.judge(ctx, h, request.AllowDataLoss)
	if err != nil || succession.Beat.Alive() || right != failover.NoRight {
		return err
	}
	return errkind.Refuse("%s", s.ExplainLoss(succession))
}

// checkHandover refuses a planned handover that is likely to fail.
func (s *Standby) checkHandover(ctx context.Context, h replica.History, end replica.Point) error {
	old, beat, err := s.Replica.LastWriter(ctx, h.Current)
	if err != nil || beat.Complete {
		return err
	}
	harmless := []alarm.Kind{alarm.SQLiteWAL, alarm.SQLiteExclusive, alarm.SQLiteUnwritable, alarm.SQLiteApplication} // every commit so far is replicated
	if alarms := slices.DeleteFunc(replica.PrimaryAlarms(old, beat), func(a replica.Alarm) bool { return slices.Contains(harmless, a.Name) }); len(alarms) > 0 {
		return errkind.Refuse("a planned handover could lose commits: %s. Fix that, or promote without --planned", alarms[0].Message)
	}
	if !beat.Supervised {
		return errkind.Refuse("the primary on %s runs without --exec and cannot stop its application: stop the application, then holdfast, then promote", old.Host)
	}
	if end.Epoch != old.Number {
		return errNoSnapshot
	}
	return s.canLead(ctx)
}

// canLead fails if this host lacks the space or a program to be the primary.
func (s *Standby) canLead(ctx context.Context) error {
	if err := s.copy.CanLead(ctx); err != nil {
		return err
	}
	if time.Since(s.checks.programs) > 2*time.Second { // a standby asks often
		s.checks.programsErr, s.checks.programs = s.Disk.CheckPrograms(ctx), time.Now()
	}
	return s.checks.programsErr
}
