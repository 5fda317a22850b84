package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	answerWait    = 2 * claimPoll // for a running primary to acknowledge a claim that it has seen
	handoverLimit = 2*DefaultStopTimeout + flushTimeout + replica.HeartbeatTimeout
	readerWait    = 30 * time.Second // for a read transaction on the standby, before anything is claimed
)

// ErrNotRunning means that no process is following into the file.
var ErrNotRunning = errors.New("no standby process is running")

// Promotion is the outcome of a promotion.
type Promotion struct {
	Epoch      uint64           `json:"epoch"`
	Parent     replica.Position `json:"parent"`
	OldHost    string           `json:"old_host"`
	Lossless   bool             `json:"lossless"`           // the old primary stopped and uploaded every commit
	Sealed     bool             `json:"sealed"`             // and its file has refused every later one
	Through    time.Time        `json:"replicated_through"` // later commits of the old primary are missing
	MaxLoss    float64          `json:"max_loss_seconds"`   // from Through to the start of the new epoch
	Seconds    float64          `json:"seconds"`
	Fenced     bool             `json:"fenced"`     // the old application is known to have stopped
	Supervised bool             `json:"supervised"` // this host has started an application
	// Silence says why that application, which runs, has not answered its health URL in time.
	Silence string `json:"application_error,omitempty"`

	last      replica.Heartbeat // of the old primary
	probation bool
	crashed   time.Time // when the old primary stopped, if that was because its application failed
}

type promotionRequest struct {
	Planned bool `json:"planned"` // fail rather than lose a commit

	replaces  uint64          // the epoch whose owner may be running; any later one has won a race
	automatic bool            // the observer asks, not a person
	caller    context.Context // ends if the person gives up; may be nil
	reply     chan promotionReply
}

type promotionReply struct {
	Promotion Promotion `json:"promotion"`
	Error     string    `json:"error,omitempty"`
	Refused   bool      `json:"refused,omitempty"`
}

func failedPromotion(err error) promotionReply {
	return promotionReply{Error: err.Error(), Refused: errors.Is(err, ErrRefused) || errors.Is(err, replica.ErrClaimLost)}
}

// Promote asks the process that follows into path to become the primary.
func Promote(ctx context.Context, path string, planned bool) (Promotion, error) {
	began := time.Now()
	path, err := resolvePath(path)
	if err != nil {
		return Promotion{}, err
	}
	var reply promotionReply
	switch err = callControl(ctx, path, "/promote", promotionRequest{Planned: planned}, &reply); {
	case errors.Is(err, ErrNotRunning), errors.Is(err, ErrRefused):
	case errors.Is(err, fs.ErrPermission):
		err = invalid("%w: run as the user of `holdfast sqlite follow`", err)
	case err != nil:
		err = fmt.Errorf("lost contact with the standby, so the outcome is unknown: see `holdfast sqlite status` (%w)", err)
	case reply.Refused:
		err = refuse("%s", reply.Error)
	case reply.Error != "":
		err = errors.New(reply.Error)
	}
	reply.Promotion.Seconds = time.Since(began).Seconds()
	return reply.Promotion, err
}

// PromoteStopped promotes a standby whose process is not running, calls done, and continues as Replicate does.
func PromoteStopped(ctx context.Context, o Options, planned bool, done func(Promotion)) error {
	began := time.Now()
	return run(ctx, o, func(n *node) error {
		if n.dir.Role != roleStandby {
			return notStandby(n.Path)
		}
		s := newStandby(n)
		defer s.copy.close()
		e, result, err := s.promote(ctx, promotionRequest{Planned: planned, replaces: n.dir.Position.Epoch})
		if err != nil {
			return err
		}
		return n.lead(ctx, func(ctx context.Context) error {
			return s.runPromoted(ctx, e, result, func(p Promotion) {
				p.Seconds = time.Since(began).Seconds()
				done(p)
			})
		})
	})
}

// submitPromotion hands a request from the control socket to the standby's loop.
func (n *node) submitPromotion(r *http.Request, request promotionRequest) promotionReply {
	request.reply, request.caller = make(chan promotionReply, 1), r.Context()
	for r.Context().Err() == nil {
		h := n.currentHealth()
		if h.Role == rolePrimary {
			return failedPromotion(refuse("%s is already the primary, in epoch %d", n.shown, h.Epoch))
		}
		request.replaces = cmp.Or(request.replaces, h.Epoch)
		select {
		case n.promotions <- request:
			return <-request.reply
		case <-time.After(samplePeriod):
		}
	}
	return failedPromotion(r.Context().Err())
}

// servePromotion returns at once if the promotion fails, and otherwise when the primary stops.
func (s *standby) servePromotion(ctx context.Context, request promotionRequest) (promoted bool, err error) {
	request.replaces = cmp.Or(request.replaces, s.dir.Position.Epoch) // asked during the first restore
	e, result, err := s.promote(ctx, request)
	answered := false
	if promoted = err == nil; promoted {
		err = s.runPromoted(ctx, e, result, func(p Promotion) {
			request.reply <- promotionReply{Promotion: p}
			answered = true
		})
	}
	if !answered {
		err = cmp.Or(err, ctx.Err(), errors.New("the new primary stopped at once"))
		if !errors.Is(err, errNotDue) {
			s.Log.Error("promotion failed", "error", err)
		}
		s.surveyed = time.Time{}
		request.reply <- failedPromotion(err)
	}
	return promoted, err
}

// runPromoted turns the standby's file, from which readers are locked out, into the primary's.
func (s *standby) runPromoted(ctx context.Context, e *replica.Epoch, result Promotion, done func(Promotion)) error {
	if !result.Lossless { // the epoch has started, whatever becomes of this host
		s.notices.promoted(result)
	}
	if s.promoted != nil {
		s.promoted()
	}
	s.upstream.record(primaryView{read: time.Now()})
	s.reportHealth(starting)
	bases := s.copy.bases(s.dir.Position)
	if err := s.savePrimary(0, s.Exec != ""); err != nil {
		return err
	}
	s.copy.close()
	s.vetBases(ctx, bases, result.last)
	p := s.newPrimary()
	defer p.close()
	if err := p.open(ctx, true); err != nil {
		return err
	}
	if err := p.writer.prepareWrites(); err != nil {
		return err
	}
	var once sync.Once
	return p.run(ctx, tenure{epoch: e, bases: bases, exits: result.last.Exits, probation: result.probation, ready: func(silence error) {
		once.Do(func() {
			if silence != nil {
				result.Silence = silence.Error()
			} else if result.Lossless && !result.last.Exits.Looping() { // otherwise an alarm tells more
				s.notices.promoted(result)
			}
			s.Log.Info("promoted", "epoch", e.Number, "lossless", result.Lossless, "replicated_through", result.Through)
			done(result)
		})
	}})
}

// promote claims an epoch, drains the old one and starts the new one. The file is still a standby afterwards.
func (s *standby) promote(ctx context.Context, request promotionRequest) (e *replica.Epoch, result Promotion, err error) {
	defer func() {
		if err != nil {
			s.copy.release()
			s.markClaimed(0)
		}
	}()
	h, err := s.preparePromotion(ctx, request)
	if err != nil {
		return nil, result, err
	}
	e, settle, err := s.claim(ctx, h, "")
	if err != nil {
		return nil, result, err
	}
	defer settle()
	s.Log.Info("claimed epoch", "epoch", e.Number)
	s.markClaimed(e.Number)
	if result, err = s.drain(ctx, e, request); err == nil {
		err = s.replica.Start(ctx, e, &result.Parent)
	}
	if err != nil {
		return nil, result, fmt.Errorf("%w. This host stays a standby, and an old primary that is still running resumes by itself", err)
	}
	return e, result, nil
}

// drain waits for the old primary and applies its last uploads.
func (s *standby) drain(ctx context.Context, e *replica.Epoch, request promotionRequest) (result Promotion, err error) {
	claimed := s.clock()
	h, err := s.history(ctx)
	if err != nil {
		return result, err
	}
	if err := s.copy.checkFile(ctx, !request.Planned && !request.automatic); err != nil { // overlaps with the wait for an answer
		return result, err
	}
	if h.Current == nil || h.Newest.Number != e.Number {
		return result, replica.ErrClaimLost
	}
	old, _, err := s.replica.LastWriter(ctx, h.Current)
	if err != nil {
		return result, err
	}
	beat, verdict, err := s.awaitHandover(ctx, e, old, claimed, request.patience)
	if err != nil {
		return result, err
	}
	if err := s.copy.checkFile(ctx, false); err != nil {
		return result, err
	}
	if request.automatic && verdict != failover.Safe {
		return result, refuse("nothing stops the application on %s: run `holdfast sqlite run` there too, or promote by hand", old.Host)
	}
	end, err := s.catchUp(ctx, h)
	if err == nil {
		err = s.copy.hold() // again, if the file was restored anew
	}
	if err != nil {
		return result, err
	}
	result = Promotion{
		Epoch: e.Number, Parent: end.Position, OldHost: old.Host, Through: end.Time(), Fenced: verdict == failover.Safe,
		Supervised: s.Exec != "", probation: request.Planned && beat.Waiting && s.Exec != "", last: beat,
	}
	if beat.Crashed {
		result.crashed = beat.Time
	}
	if end.Epoch == old.Number && end.TXID >= beat.TXID {
		result.Lossless = beat.Complete
		result.Sealed = beat.Complete && beat.Sealed && old.Number == h.Current.Number // a host that starts an epoch unseals its file
		// A file's own time can be later than commits that it lacks.
		result.Through = cmp.Or(beat.Through, result.Through).UTC()
	}
	if result.Lossless {
		return result, nil
	}
	if result.MaxLoss = max(0, time.Since(result.Through).Seconds()); request.Planned {
		err = refuse("%s did not confirm that every commit is replicated: see its log, and end any write transaction or application outside --exec there", old.Host)
	}
	return result, err
}

// patience is how long a primary that seems alive gets to answer the claim.
func (r promotionRequest) patience(beat replica.Heartbeat) time.Duration {
	switch {
	case r.Planned:
		return beat.Timeout()
	case r.automatic: // it has been silent for its whole lease
		return 0
	}
	return max(claimPoll, replica.Seconds(beat.Poll)) + answerWait
}

// awaitHandover returns the last heartbeat of the epoch that claim has fenced.
func (n *node) awaitHandover(ctx context.Context, claim, old *replica.Epoch, claimed failover.Instant, patience func(replica.Heartbeat) time.Duration) (replica.Heartbeat, failover.Verdict, error) {
	if old.Instance == n.dir.owner.Instance { // we hold that instance's lock
		beat, err := n.replica.Heartbeat(ctx, old)
		return beat, failover.Safe, err
	}
	return n.observer.AwaitHandover(ctx, claim, old, failover.Terms{Claimed: claimed, Patience: patience, Limit: handoverLimit})
}

// StandbySource returns the bucket that the standby at path follows.
func StandbySource(path string) (bucket.Options, error) {
	path, err := resolvePath(path)
	if err != nil {
		return bucket.Options{}, err
	}
	s, err := readState(path)
	if err == nil && s.Role != roleStandby {
		err = notStandby(path)
	}
	return bucket.Options(s.Source), err
}

func notStandby(path string) error {
	return refuse("%s is not a standby: `holdfast sqlite follow` creates one, and `holdfast sqlite replicate` starts a primary", cmp.Or(rootOf(path), path))
}
