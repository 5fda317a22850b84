package standby

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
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
	if request.automatic {
		err = s.verifyOnce(ctx)
	} else {
		err = s.copy.CheckFile(ctx, request.Planned)
	}
	if err != nil {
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

func (s *Standby) tryPreparing(ctx context.Context, request Request) (replica.History, error) {
	h, err := s.history(ctx)
	if err != nil {
		return h, err
	}
	if err := s.copy.CheckFile(ctx, false); err != nil {
		return h, err
	}
	end, err := s.catchUp(ctx, h)
	switch {
	case err != nil:
	case request.automatic:
		if !s.Observer.Due(h) {
			err = errNotDue
		}
	case h.Newest.Number > request.Replaces:
		err = s.RequireDown(ctx, h.Newest)
	}
	if err == nil && request.Planned {
		err = s.checkHandover(ctx, h, end)
	}
	if err != nil {
		return h, err
	}
	return h, s.copy.Hold()
}

// checkHandover refuses a planned handover that is likely to fail.
func (s *Standby) checkHandover(ctx context.Context, h replica.History, end replica.Point) error {
	old, beat, err := s.Replica.LastWriter(ctx, h.Current)
	if err != nil || beat.Complete {
		return err
	}
	harmless := []string{replica.AlarmWAL, replica.AlarmExclusive, replica.AlarmUnwritable, replica.AlarmApplication} // every commit so far is replicated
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
	if time.Since(s.programsChecked) > 2*time.Second { // a standby asks often
		s.programsErr, s.programsChecked = s.Disk.CheckPrograms(ctx), time.Now()
	}
	return s.programsErr
}
