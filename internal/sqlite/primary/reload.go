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
	// respawnDelay is the longest pause before an application that has exited starts again.
	respawnDelay = 2 * time.Second
	// maxFailures is the number of brief runs in a row after which the application keeps failing on this host.
	maxFailures = 3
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
	p.respawn = nil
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

// restartsInPlace reports whether an application that has exited starts again on this host, and schedules that.
// Only `run` restarts one that has exited without an error.
func (p *Primary) restartsInPlace(ctx context.Context) bool {
	if p.app.WasStopped() || p.app.Err == nil && !p.Automatic || ctx.Err() != nil || p.Lease.Err() != nil {
		return false
	}
	cause := p.app.Err
	if !p.service.RanBriefly() {
		p.failures = 0
	} else if cause == nil { // as one does that goes into the background
		cause = errors.New("exit status 0")
	}
	p.failures++
	if p.failures >= maxFailures && p.gainsFromStop() {
		return false
	}
	p.app.Kill() // what it has left behind
	if p.app.Survived {
		return false
	}
	p.Log.Error("the application exited, starting it again", "error", cmp.Or(cause, errors.New("exit status 0")))
	if p.failures == 1 && p.app.Err != nil && !p.monitor.sawCommit() {
		p.Log.Info(`the application exited before its first commit, and its own log says why. Only if that says "database is locked": ` + exclusiveHint)
	}
	p.service.Ended(cause)
	p.monitor.beatNow.Send()
	p.app, p.respawn = nil, time.After(min(time.Duration(p.failures-1)*respawnDelay/4, respawnDelay))
	return true
}

// gainsFromStop reports whether to end the run of an application that keeps failing. A standby may do better.
// Without one, a stop would only make the next start wait for the bucket, as it would the next version after a reload.
func (p *Primary) gainsFromStop() bool {
	return p.monitor.readiness().Ready || !p.reloaded && !p.monitor.isCutOff()
}
