package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	suspicionPoll = 25 * time.Millisecond
	// storeAfter is the silence after which a standby that has not taken over puts its log into the bucket.
	storeAfter = 3 * time.Second
)

// rank tells the primary how well this standby could replace it.
func (s *Standby) rank() shipping.Rank {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case !s.ready || s.unwritable || !s.HasReported():
		return shipping.CannotReceive
	case s.unfit != nil || s.CannotReport() || time.Since(s.current) > s.MaxLag:
		return shipping.CannotLead
	case !s.Automatic:
		return shipping.NeedsPromotion
	}
	return shipping.TakesOver
}

// watchLink advises from the link alone, which shows a dead primary long before its heartbeats do.
func (s *Standby) watchLink(ctx context.Context, advise func(failover.Advice)) {
	for pause := suspicionPoll; wait.Sleep(ctx, pause); {
		advice := s.judgeLink(ctx)
		s.suspects.Store(advice == failover.Claim)
		if advice != failover.Follow {
			advise(advice)
			pause = suspicionPoll
		} else {
			pause = pulse.Next(time.Now(), failover.PingPeriod)
		}
	}
}

func (s *Standby) judgeLink(ctx context.Context) failover.Advice {
	primary, state := s.Upstream.View().Link, s.Receiver.State()
	if primary == nil || primary.Renewal == 0 || !s.mayBeNamed(state) {
		return failover.Follow
	}
	suspicion := failover.Suspicion{Silent: s.Clock() - state.Heard, Lease: replica.Seconds(primary.Renewal), FenceAfter: s.FenceAfter}
	if suspicion.Advice() == failover.Follow {
		return failover.Follow
	}
	suspicion.Answers = shipping.Runs(ctx, s.Dial, primary, suspicion.Lease/4)
	suspicion.Silent = s.Clock() - s.Receiver.State().Heard
	return suspicion.Advice()
}

// mayBeNamed reports whether the bucket may call this standby's log current.
func (s *Standby) mayBeNamed(state shipping.State) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return state.Log != "" && (state.Log != s.unnamed.Log || state.Heard != s.unnamed.Heard)
}

// judge reads the succession, and remembers why this standby may not take over.
func (s *Standby) judge(ctx context.Context, h replica.History, consent bool) (failover.Succession, failover.Right, error) {
	state := s.Receiver.State()
	var known failover.Succession
	guess := routine.Start(func() (err error) { // nearly always the writer
		known, err = s.ReadSuccession(ctx, h.Current, replica.Heartbeat{})
		return err
	})
	writer, beat, err := s.Replica.LastWriter(ctx, h.Current)
	if err := cmp.Or(err, guess()); err != nil {
		return known, failover.NoRight, err
	}
	if writer.Number != h.Current.Number {
		if known, err = s.ReadSuccession(ctx, writer, beat); err != nil {
			return known, failover.NoRight, err
		}
	}
	beat = s.AsHeard(beat)
	known.Beat = beat
	right, disputed := s.rightIn(known, consent), s.requireNoDispute(Request{AllowDataLoss: consent})

	s.mu.Lock()
	defer s.mu.Unlock()
	s.barred, s.judged = nil, time.Now()
	if right == failover.NoRight && !beat.Alive() {
		s.barred = errors.New(s.ExplainLoss(known))
	} else if !beat.Alive() {
		s.barred = disputed
	}
	if right != failover.HasLog {
		s.unnamed = state
	}
	return known, right, nil
}

func (s *Standby) rightIn(succession failover.Succession, consent bool) failover.Right {
	c := s.Candidate(succession.Writer)
	c.Consent, c.DistrustsLog = c.Consent || consent, s.Distrust(succession) != nil
	return failover.Judge(succession, c)
}

// tendSilence looks after a standby whose primary is gone while it has not taken over. It finds out what keeps
// it from that. If it is the current standby, it stores its log, from which any host can then take over.
func (s *Standby) tendSilence(ctx context.Context) error {
	view, state := s.Upstream.View(), s.Receiver.State()
	s.update(func() {
		if !view.Down || s.HearsPrimary() {
			s.barred = nil
		}
	})
	if !view.Down || s.known.Current == nil || s.Clock()-state.Heard < storeAfter || time.Since(s.tended) < storeAfter {
		return nil
	}
	s.tended = time.Now()
	succession, _, err := s.judge(ctx, s.known, false)
	if err != nil {
		return err
	}
	// The old primary can lead again with a log that this host distrusts, if its file has every change in it.
	if failover.Judge(succession, s.Candidate(succession.Writer)) != failover.HasLog || s.stored == state.Log || s.RequireSilent(ctx, succession.Writer, succession.Beat) != nil {
		return nil
	}
	if err := s.probeWrites(ctx); err != nil || s.HearsPrimary() { // a retired log can no longer keep the primary running
		return err
	}
	defer s.Receiver.Start(ctx)
	if err := s.Receiver.Retire(); err != nil {
		return err
	}
	log, err := s.OpenLog(ctx, succession)
	if err != nil || log == nil {
		return err
	}
	defer log.Close()
	if err := s.Replica.StoreLog(ctx, log.ID, log.Reader()); err != nil {
		return fmt.Errorf("store the commit log: %w", err)
	}
	s.stored = log.ID
	s.Log.Warn("the primary is gone, so its last commits were stored in the bucket for whichever host takes over", "primary", succession.Writer.Host)
	return nil
}

func (s *Standby) probeWrites(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, replica.RequestTimeout)
	defer cancel()
	if err := s.Replica.Probe(ctx, s.Dir.Node+"-0"); err != nil {
		return fmt.Errorf("write to the bucket: %w", err)
	}
	return nil
}

// linkBlocker says why commits do not wait for this standby, or is nil.
func (s *Standby) linkBlocker() error {
	view, state := s.Upstream.View(), s.Receiver.State()
	switch {
	case state.Dispute != nil:
		return fmt.Errorf("it cannot verify its commit log, and waits for a new snapshot: %w", state.Dispute)
	case state.Current:
		return nil
	case view.Link.IsOutdated():
		return replica.ErrOldPrimary
	case s.Async && state.Spare == "":
		return nil
	case view.Link.Unprotected != "" && !s.Async:
		return errors.New("the primary's commits wait for no standby: " + view.Link.Unprotected)
	case state.Spare != "":
		return errors.New(state.Spare)
	case state.Err != nil:
		return state.Err
	}
	return errors.New("commits do not wait for it yet")
}
