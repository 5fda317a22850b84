package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
)

const (
	// reloadProof is how long an application without a health URL must run for its restart to count.
	reloadProof = time.Second
	// respawnDelay is the pause before an application that has failed after a reload starts again.
	respawnDelay = 2 * time.Second
)

var errOvertaken = errors.New("another reload, a stop or a handover has ended the application meanwhile: see holdfast's log")

// restart is the main loop's answer to a reload.
type restart struct {
	app *child.Process
	err error
}

// reload has the main loop restart the application, and waits until that serves.
func (p *Primary) reload(ctx, run context.Context) error {
	answer := make(chan restart, 1)
	select {
	case p.reloads <- answer:
	case <-run.Done():
		return host.ErrRoleEnded
	case <-ctx.Done():
		return ctx.Err()
	}
	r := <-answer
	if r.err != nil {
		return r.err
	}
	for began, poll := time.Now(), time.Tick(10*time.Millisecond); ; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.app.Done():
			if r.app.WasStopped() {
				return errOvertaken
			}
			return fmt.Errorf("%w after its restart (%w): read its log", ErrApplication, cmp.Or(r.app.Err, errors.New("exit status 0")))
		case <-poll:
		}
		s := p.service.State(time.Now())
		if failure := cmp.Or(s.Broken, s.Silence); failure != nil {
			return fmt.Errorf("%w after its restart: %w", ErrApplication, failure)
		}
		if s.Serving && (p.HealthURL != "" || time.Since(began) > reloadProof) {
			return nil
		}
	}
}

// restartApplication sends no request to the bucket. After an error, the main loop finds the reason to end.
func (p *Primary) restartApplication(ctx context.Context) error {
	if p.Lease.LastPause().Lasts() {
		p.retryLater()
		return errkind.Refuse("the application is paused until the bucket renews its lease: try again then")
	}
	p.Log.Info("restarting the application")
	p.service.Ended(nil)
	p.app.Stop(p.Lease, p.StopTimeout)
	p.reloaded, p.respawn = true, nil
	if p.app != nil && p.app.Survived || ctx.Err() != nil || len(p.monitor.successor) > 0 {
		return errors.New("the application was stopped, and cannot start again on this host now: see holdfast's log")
	}
	if p.Lease.LastPause().Lasts() {
		p.Lease.End()
	}
	if err := p.startApplication(); err != nil {
		p.retryLater()
		return err
	}
	p.service.Launched()
	return nil
}

// retryLater schedules a start if there is no application.
func (p *Primary) retryLater() {
	if p.app == nil {
		p.respawn = time.After(respawnDelay)
	}
}

// keepsRoleAfterExit reports whether an application that has failed soon after a reload starts again in place.
// Without a ready standby, a stop would only make the next version wait for the bucket.
func (p *Primary) keepsRoleAfterExit(ctx context.Context) bool {
	failed := p.app.Err != nil && !p.app.WasStopped()
	if !p.reloaded || !failed || !p.service.RanBriefly() || ctx.Err() != nil || p.Lease.Err() != nil || p.monitor.readiness().Ready {
		return false
	}
	p.app.Kill() // what it has left behind
	if p.app.Survived {
		return false
	}
	p.Log.Error("the application failed after a reload, starting it again", "error", p.app.Err)
	p.service.Ended(p.app.Err)
	p.monitor.beatNow.Send()
	p.app = nil
	p.retryLater()
	return true
}
