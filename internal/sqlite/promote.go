package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

// Promotion is the outcome of a promotion.
type Promotion = failover.Promotion

// PromotionRequest says what a promotion may lose.
type PromotionRequest = standby.Request

// Promote asks the process that follows into path to become the primary.
func Promote(ctx context.Context, path string, request PromotionRequest) (Promotion, error) {
	began := time.Now()
	path, err := layout.Resolve(path)
	if err != nil {
		return Promotion{}, err
	}
	var reply standby.Reply
	switch err = statedir.CallControl(ctx, path, "/promote", request, &reply); {
	case errors.Is(err, statedir.ErrNotRunning), errors.Is(err, errkind.ErrRefused):
	case errors.Is(err, fs.ErrPermission):
		err = errkind.Invalid("%w: run as the user of `holdfast sqlite follow`", err)
	case err != nil:
		err = fmt.Errorf("lost contact with the standby, so the outcome is unknown: see `holdfast sqlite status` (%w)", err)
	case reply.Refused:
		err = errkind.Refuse("%s", reply.Error)
	case reply.Error != "":
		err = errors.New(reply.Error)
	}
	reply.Promotion.Seconds = time.Since(began).Seconds()
	return reply.Promotion, err
}

// stoppedPromotion is the promotion of a standby whose process was not running.
type stoppedPromotion struct {
	request PromotionRequest
	done    func(Promotion)
}

// PromoteStopped promotes a standby whose process is not running, calls done, and continues as Replicate does.
func PromoteStopped(ctx context.Context, o Options, request PromotionRequest, done func(Promotion)) error {
	began := time.Now()
	o.promotion = &stoppedPromotion{request, func(p Promotion) {
		p.Seconds = time.Since(began).Seconds()
		done(p)
	}}
	return Replicate(ctx, o)
}

// submitPromotion hands a request from the control socket to the standby's loop.
func (n *node) submitPromotion(r *http.Request, request standby.Request) standby.Reply {
	request.Reply, request.Caller = make(chan standby.Reply, 1), r.Context()
	for r.Context().Err() == nil {
		h := n.host.CurrentHealth()
		if h.Role == replica.RolePrimary {
			return standby.FailedPromotion(errkind.Refuse("%s is already the primary, in epoch %d", n.host.Shown, h.Epoch))
		}
		request.Replaces = cmp.Or(request.Replaces, h.Epoch)
		select {
		case n.promotions <- request:
			return <-request.Reply
		case <-time.After(50 * time.Millisecond):
		}
	}
	return standby.FailedPromotion(r.Context().Err())
}

// StandbySource returns the bucket that the standby at path follows.
func StandbySource(path string) (bucket.Options, error) {
	path, err := layout.Resolve(path)
	if err != nil {
		return bucket.Options{}, err
	}
	s, err := statedir.Read(path)
	if err == nil && s.Role != replica.RoleStandby {
		err = notStandby(path)
	}
	return bucket.Options(s.Source), err
}

func notStandby(path string) error {
	return errkind.Refuse("%s is not a standby: start `holdfast sqlite run` or `follow` on it first, or `replicate` for a primary", cmp.Or(layout.RootOf(path), path))
}
