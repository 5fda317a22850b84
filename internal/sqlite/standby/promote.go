package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

const (
	answerWait = 2 * replica.ClaimPoll // for a running primary to acknowledge a claim that it has seen
	readerWait = 30 * time.Second      // for a read transaction on the standby, before anything is claimed
)

type Request struct {
	Planned       bool `json:"planned"`                   // fail rather than lose a commit
	AllowDataLoss bool `json:"allow_data_loss,omitempty"` // the person has given the old primary's last commits up, and has powered it off

	ApplyLog bool `json:"apply_log,omitempty"` // the person also wants a log of 1.1 applied, if the result passes a check

	AtStart bool `json:"-"` // `replicate` asks, because it has no file of its own

	Replaces  uint64          `json:"-"` // the epoch whose owner may be running; any later one has won a race
	automatic bool            // the observer asks, not a person
	Caller    context.Context `json:"-"` // ends if the person gives up; may be nil
	Reply     chan Reply      `json:"-"`
}

type Reply struct {
	Promotion failover.Promotion `json:"promotion"`
	Error     string             `json:"error,omitempty"`
	Refused   bool               `json:"refused,omitempty"`
}

func FailedPromotion(err error) Reply {
	return Reply{Error: err.Error(), Refused: errors.Is(err, errkind.ErrRefused) || errors.Is(err, replica.ErrClaimLost)}
}

// servePromotion answers a request that fails. Otherwise the primary does. The outcome is role.Done while the host stays a standby.
func (s *Standby) servePromotion(ctx context.Context, request Request) (role.Outcome, error) {
	request.Replaces = cmp.Or(request.Replaces, s.Dir.Position.Epoch) // asked during the first restore
	var answer sync.Once
	fail := func(err error) {
		answer.Do(func() {
			err = cmp.Or(err, ctx.Err(), errors.New("the new primary stopped at once"))
			if !errors.Is(err, errNotDue) {
				s.Log.Error("promotion failed", "error", err)
			}
			request.Reply <- FailedPromotion(err)
		})
	}
	e, result, err := s.Promote(ctx, request)
	if err != nil {
		fail(err)
		s.surveyed, s.known = time.Time{}, replica.History{}
		return role.Outcome{}, err
	}
	s.tenure, err = s.TakeOver(ctx, e, result, func(p failover.Promotion) {
		answer.Do(func() { request.Reply <- Reply{Promotion: p} })
	})
	if err != nil {
		fail(err)
		return role.Fail(err), err
	}
	s.tenure.Ended = fail
	return role.Outcome{Event: role.Promoted}, nil
}

// TakeOver turns the standby's file, from which readers are locked out, into the primary's. done is called once the application serves.
func (s *Standby) TakeOver(ctx context.Context, e *replica.Epoch, result failover.Promotion, done func(failover.Promotion)) (primary.Tenure, error) {
	if s.promoted != nil {
		s.promoted()
	}
	s.Upstream.Record(host.PrimaryView{Read: time.Now()})
	s.ReportHealth(health.Starting)
	err := s.replay(ctx, &result)
	if !result.Lossless || result.Synchronous { // the epoch has started, whatever becomes of this host
		s.Notices.Promoted(result)
	}
	if err != nil {
		return primary.Tenure{}, err
	}
	s.closeLog()
	bases := s.copy.Bases(s.Dir.Position)
	if err := s.SavePrimary(0, s.Exec != ""); err != nil {
		return primary.Tenure{}, err
	}
	s.copy.Close()
	s.vetBases(ctx, bases, result.Last)
	exits := result.Last.Exits
	if exits.Looping() {
		exits.Host = cmp.Or(exits.Host, result.OldHost)
	}
	var once sync.Once
	return primary.Tenure{Epoch: e, Bases: bases, Exits: exits, Probation: result.Probation, Ready: func(silence error) {
		once.Do(func() {
			if silence != nil {
				result.Silence = silence.Error()
			} else if result.Lossless && !result.Synchronous && !result.Last.Exits.Looping() { // otherwise an alarm tells more
				s.Notices.Promoted(result)
			}
			s.Log.Info("promoted", "epoch", e.Number, "lossless", result.Lossless, "replicated_through", result.Through)
			done(result)
		})
	}}, nil
}

// replay applies the commit log, and adds to result what became of the files beside the databases.
func (s *Standby) replay(ctx context.Context, result *failover.Promotion) error {
	if err := s.retireLog(result); err != nil {
		return err
	}
	s.Lost = result.Last.Lost
	if err := s.copy.Replay(ctx, s.tail); err != nil {
		return err
	}
	result.MissingFiles = s.MissingFiles
	result.FilesKept = len(result.MissingFiles) == 0 && (result.Last.Complete && result.Last.FilesStored || result.Synchronous && s.Directory != nil)
	for _, name := range result.MissingFiles {
		s.Log.Warn("a file is missing or out of date; the old primary has it", "file", name, "old_primary", result.OldHost)
	}
	return nil
}

// Promote claims an epoch, drains the old one and starts the new one. The file is still a standby afterwards.
func (s *Standby) Promote(ctx context.Context, request Request) (e *replica.Epoch, result failover.Promotion, err error) {
	defer func() {
		if err != nil {
			s.copy.Release()
			s.closeLog()
			s.markClaimed(0)
		}
	}()
	if err := s.requireNoDispute(request); err != nil {
		return nil, result, err
	}
	stop, sealed := s.sealedStop(request)
	h, claim := s.known, s.Claim
	if sealed {
		claim, err = s.ClaimAfterStop, s.prepareAfterStop(ctx)
	} else {
		h, err = s.preparePromotion(ctx, request)
	}
	if err != nil {
		return nil, result, err
	}
	var settle func()
	claimed := routine.Start(func() (err error) {
		e, settle, err = claim(ctx, h, "")
		return err
	})
	if sealed {
		_ = s.copy.Advance(ctx, stop.TXID) // otherwise drain does it
	}
	if err := claimed(); err != nil {
		return nil, result, err
	}
	defer settle()
	s.Log.Info("claimed epoch", "epoch", e.Number)
	s.markClaimed(e.Number)
	if sealed {
		result, sealed = s.confirmStop(ctx, e, h.Current)
	}
	if !sealed {
		result, err = s.drain(ctx, e, request)
	}
	if err == nil {
		err = s.compare(ctx) // the last uploads
	}
	if err == nil {
		err = s.requireNoDispute(request)
	}
	if err == nil {
		err = s.Replica.Start(ctx, e, &result.Parent)
	}
	if err != nil {
		return nil, result, fmt.Errorf("%w. This host stays a standby, and an old primary that is still running resumes by itself", err)
	}
	if s.IsNewcomer() { // it has replaced that host, which reports again if it comes back after all
		go func() { _ = s.Replica.ForgetHost(ctx, h.Current.Node) }()
	}
	return e, result, nil
}

// drain waits for the old primary and applies its last uploads.
func (s *Standby) drain(ctx context.Context, e *replica.Epoch, request Request) (result failover.Promotion, err error) {
	claimed := s.Clock()
	h, err := s.history(ctx)
	if err != nil {
		return result, err
	}
	if err := s.copy.CheckFile(ctx, !request.Planned && !request.automatic); err != nil { // overlaps with the wait for an answer
		return result, err
	}
	if h.Current == nil || h.Newest.Number != e.Number {
		return result, replica.ErrClaimLost
	}
	succession, _, err := s.judge(ctx, h, request.AllowDataLoss)
	if err != nil {
		return result, err
	}
	right, fenced, err := s.fenceWriter(ctx, e, &succession, claimed, request)
	if err != nil {
		return result, err
	}
	old, beat := succession.Writer, succession.Beat
	linkLease := routine.Start(func() error { return s.AwaitLinkLease(ctx, succession) })
	if err := s.copy.CheckFile(ctx, false); err != nil {
		return result, err
	}
	end, err := s.catchUp(ctx, h)
	if err == nil {
		err = s.copy.Hold() // again, if the file was restored anew
	}
	if err != nil {
		return result, err
	}
	result = s.describe(e, old, beat, end.Position)
	result.Through, result.Fenced = end.Time(), fenced
	result.Probation = request.Planned && beat.Waiting && s.Exec != ""
	if end.Epoch == old.Number && end.TXID >= beat.TXID {
		result.Lossless = beat.Complete
		result.Sealed = beat.Complete && beat.Sealed && old.Number == h.Current.Number // a host that starts an epoch unseals its file
		// A file's own time can be later than commits that it lacks.
		result.Through = cmp.Or(beat.Through, result.Through).UTC()
	}
	if !result.Lossless && request.Planned {
		return result, errUnconfirmed(old)
	}
	if err := s.findTail(ctx, succession, right, end, request, &result); err != nil {
		return result, err
	}
	result.Lossless = result.Lossless || result.Synchronous && result.Ungated.IsZero()
	if !result.Lossless {
		result.MaxLoss = max(0, time.Since(result.Through).Seconds())
	}
	return result, linkLease()
}

// describe returns what every promotion says. beat is the last heartbeat of old.
func (s *Standby) describe(e, old *replica.Epoch, beat replica.Heartbeat, parent replica.Position) failover.Promotion {
	result := failover.Promotion{Epoch: e.Number, Parent: parent, OldHost: old.Host, Supervised: s.Exec != "", Last: beat, Directory: s.Directory != nil}
	if beat.Crashed {
		result.Crashed = beat.Time
	}
	return result
}

// patience is how long a primary that seems alive gets to answer the claim.
func (r Request) patience(beat replica.Heartbeat) time.Duration {
	switch {
	case r.Planned:
		return beat.Timeout()
	case r.automatic: // it has been silent for its whole lease
		return 0
	}
	return max(replica.ClaimPoll, replica.Seconds(beat.Poll)) + answerWait
}

// vetBases removes the bases that are worse than a snapshot. last is the old primary's last heartbeat.
func (s *Standby) vetBases(ctx context.Context, bases map[string]*localfile.Base, last replica.Heartbeat) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // the application is waiting
	defer cancel()
	names := slices.Collect(maps.Keys(bases))
	errs := make([]error, len(names))
	var checks sync.WaitGroup
	for i, name := range names {
		b := bases[name]
		b.Verified = b.Trusted(last)
		checks.Go(func() { errs[i] = s.Replica.CheckBase(ctx, b.Base, b.Stamp.Size) })
	}
	checks.Wait()
	for i, err := range errs {
		// A slow bucket is the worst time for a snapshot, but a chain of pointers that is not checked has no end.
		if errors.Is(err, replica.ErrTooScattered) || errors.Is(err, replica.ErrDamaged) || err != nil && last.NeedsBase {
			s.Log.Info("uploading a snapshot", "reason", err)
			delete(bases, names[i])
		}
	}
}
