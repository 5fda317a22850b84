package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	controlSocket = "control.sock"
	answerWait    = 3 * claimPoll // for a running primary to acknowledge a claim
	handoverLimit = 2*stopGrace + flushTimeout + replica.HeartbeatTimeout
	leaseMargin   = time.Second
)

// ErrNotRunning means that no process is following into the file.
var ErrNotRunning = errors.New("no standby process is running")

// Promotion is the outcome of a promotion.
type Promotion struct {
	Epoch    uint64           `json:"epoch"`
	Parent   replica.Position `json:"parent"`
	OldHost  string           `json:"old_host"`
	Lossless bool             `json:"lossless"`           // the old primary stopped and uploaded every commit
	Through  time.Time        `json:"replicated_through"` // later commits of the old primary are missing
	MaxLoss  float64          `json:"max_loss_seconds"`   // from Through to the start of the new epoch
	Seconds  float64          `json:"seconds"`
}

type promotionRequest struct {
	Planned bool `json:"planned"` // fail rather than lose a commit

	replaces uint64 // the epoch whose owner may be running; any later one has won a race
	reply    chan promotionReply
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
	dir, err := os.Open(path + stateSuffix)
	if err == nil {
		defer dir.Close()
		err = postJSON(ctx, socketPath(dir, controlSocket), "/promote", promotionRequest{Planned: planned}, &reply)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		err = ErrNotRunning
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
		defer s.close()
		e, result, err := s.promote(ctx, promotionRequest{Planned: planned, replaces: n.dir.Position.Epoch})
		if err != nil {
			return err
		}
		return n.runPromoted(ctx, e, result, func(p Promotion) {
			p.Seconds = time.Since(began).Seconds()
			done(p)
		})
	})
}

// submitPromotion hands a request from the control socket to the standby's loop.
func (n *node) submitPromotion(r *http.Request, request promotionRequest) promotionReply {
	request.reply = make(chan promotionReply, 1)
	for r.Context().Err() == nil {
		h := n.currentHealth()
		if h.Role == rolePrimary {
			return failedPromotion(refuse("%s is already the primary, in epoch %d", n.Path, h.Epoch))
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
		s.Log.Error("promotion failed", "error", err)
		s.surveyed = time.Time{}
		request.reply <- failedPromotion(err)
	}
	return promoted, err
}

func (n *node) runPromoted(ctx context.Context, e *replica.Epoch, result Promotion, done func(Promotion)) error {
	p, err := n.openPrimary(ctx)
	if err != nil {
		return err
	}
	defer p.db.Close()
	return p.run(ctx, e, 0, func() {
		n.Log.Info("promoted", "epoch", e.Number, "lossless", result.Lossless, "replicated_through", result.Through)
		done(result)
	})
}

// promote claims an epoch, drains the old one and starts the new one. The file is still a standby afterwards.
func (s *standby) promote(ctx context.Context, request promotionRequest) (e *replica.Epoch, result Promotion, err error) {
	h, err := s.preparePromotion(ctx, request)
	if err != nil {
		return nil, result, err
	}
	if e, err = s.replica.Claim(ctx, h, "", s.dir.owner); err != nil {
		return nil, result, err
	}
	defer s.holdClaim(ctx, e)()
	s.Log.Info("claimed epoch", "epoch", e.Number)
	if result, err = s.drain(ctx, e, request.Planned); err == nil {
		err = s.replica.Start(ctx, e, &result.Parent)
	}
	if err != nil {
		return nil, result, fmt.Errorf("%w. The claim of epoch %d stops the old primary: restart it, or promote again", err, e.Number)
	}
	s.close()
	return e, result, nil
}

// preparePromotion does what can fail or take long while the old primary still runs.
func (s *standby) preparePromotion(ctx context.Context, request promotionRequest) (replica.History, error) {
	h, err := s.history(ctx)
	if err := cmp.Or(err, s.checkFile(request.Planned)); err != nil {
		return h, err
	}
	if _, err := s.catchUp(ctx, h); err != nil {
		return h, err
	}
	if h.Newest.Number > request.replaces {
		if err := s.requireDown(ctx, h.Newest); err != nil {
			return h, err
		}
	}
	if !request.Planned {
		return h, nil
	}
	old, beat, err := s.lastWriter(ctx, h.Current)
	if err != nil || beat.Complete {
		return h, err
	}
	if alarms := replica.PrimaryAlarms(old, beat); len(alarms) > 0 {
		return h, refuse("a planned handover could lose commits: %s. Fix that, or promote without --planned", alarms[0].Message)
	}
	if !beat.Supervised {
		return h, refuse("the primary on %s runs without --exec and cannot stop its application: stop the application, then holdfast, then promote", old.Host)
	}
	return h, nil
}

// lastWriter returns the newest epoch in e's history in which an application may have run.
func (n *node) lastWriter(ctx context.Context, e *replica.Epoch) (*replica.Epoch, replica.Heartbeat, error) {
	for {
		beat, err := n.replica.Heartbeat(ctx, e)
		if err != nil || beat.State != replica.Starting || e.Parent == nil {
			return e, beat, err
		}
		if e, err = n.replica.Epoch(ctx, e.Parent.Epoch); err != nil {
			return nil, beat, err
		}
	}
}

// drain waits for the old primary and applies its last uploads.
func (s *standby) drain(ctx context.Context, e *replica.Epoch, planned bool) (result Promotion, err error) {
	claimed, patience := time.Now(), answerWait
	if planned {
		patience = replica.HeartbeatTimeout
	}
	h, err := s.history(ctx)
	if err := cmp.Or(err, s.checkFile(!planned)); err != nil { // overlaps with the wait for an answer
		return result, err
	}
	if h.Current == nil || h.Newest.Number != e.Number {
		return result, replica.ErrClaimLost
	}
	old, _, err := s.lastWriter(ctx, h.Current)
	if err != nil {
		return result, err
	}
	beat, err := s.awaitHandover(ctx, old, claimed, patience)
	if err := cmp.Or(err, s.checkFile(false)); err != nil {
		return result, err
	}
	end, err := s.catchUp(ctx, h)
	if err != nil {
		return result, err
	}
	result = Promotion{Epoch: e.Number, Parent: end.Position, OldHost: old.Host, Through: end.Time()}
	if end.Epoch == old.Number && end.TXID >= beat.TXID {
		result.Lossless = beat.Complete
		// A file's own time can be later than commits that it lacks.
		result.Through = cmp.Or(beat.Through, result.Through).UTC()
	}
	if result.Lossless {
		return result, nil
	}
	if result.MaxLoss = max(0, time.Since(result.Through).Seconds()); planned {
		err = refuse("%s did not confirm that every commit is replicated: see its log, and stop any program outside --exec that has the database open for writing", old.Host)
	}
	return result, err
}

// awaitHandover returns the last heartbeat of a fenced epoch. It waits for as long
// as the owner is visibly stopping, for patience if it only seemed alive, and for
// the end of its lease if it has one.
func (n *node) awaitHandover(ctx context.Context, old *replica.Epoch, claimed time.Time, patience time.Duration) (replica.Heartbeat, error) {
	beat, err := n.replica.Heartbeat(ctx, old)
	if old.Instance == n.dir.owner.Instance {
		return beat, err
	}
	deadline := claimed
	if beat.Alive() {
		if deadline = claimed.Add(patience); beat.State == replica.Stopping {
			deadline = time.Now().Add(replica.HeartbeatTimeout)
		}
	}
	for err == nil && beat.State != replica.Stopped {
		waited, previous := time.Since(claimed), beat.Time
		leased := beat.FenceAfter > 0 && (waited-leaseMargin).Seconds() < beat.FenceAfter
		if !leased && (time.Now().After(deadline) || waited > handoverLimit) {
			break
		}
		wait.Sleep(ctx, samplePeriod)
		if err = ctx.Err(); err == nil {
			beat, err = n.replica.Heartbeat(ctx, old)
		}
		if !beat.Time.Equal(previous) {
			deadline = time.Now().Add(replica.HeartbeatTimeout)
		}
	}
	return beat, err
}
