package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/application"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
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

// errNoLease means that the application was not started, because the lease has ended.
var errNoLease = errors.New("the lease has ended")

// supervised is the application. Only the main loop uses it, apart from service and reloads.
type supervised struct {
	process  *child.Process // nil while none runs
	service  application.Health
	reloads  chan chan<- restart
	reloaded bool             // it was restarted on request in this run
	failures int              // in a row, each soon after its start
	respawn  <-chan time.Time // for starting it after it has failed
}

// restart is the main loop's answer to a reload.
type restart struct {
	app *child.Process
	err error
}

// reload has the main loop restart the application, and waits until that serves.
func (p *Primary) reload(ctx, run context.Context) error {
	answer := make(chan restart, 1)
	select {
	case p.app.reloads <- answer:
	case <-run.Done():
		return host.ErrRoleEnded
	case <-ctx.Done():
		return ctx.Err()
	}
	r := <-answer
	if r.err != nil {
		return r.err
	}
	for began, tick := time.Now(), time.Tick(10*time.Millisecond); ; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.app.Done():
			if r.app.WasStopped() {
				return errOvertaken
			}
			return fmt.Errorf("%w after its restart (%w): read its log", ErrApplication, cmp.Or(r.app.Err, errors.New("exit status 0")))
		case <-tick:
		}
		s := p.app.service.State(time.Now())
		if failure := cmp.Or(s.Broken, s.Silence); failure != nil {
			return fmt.Errorf("%w after its restart: %w", ErrApplication, failure)
		}
		if s.Serving && (p.host.HealthURL != "" || time.Since(began) > reloadProof) {
			return nil
		}
	}
}

func (p *Primary) reloadApplication(ctx context.Context) restart {
	p.app.reloaded, p.app.failures = true, 0
	err := p.restartApplication(ctx)
	return restart{p.app.process, err}
}

func (p *Primary) startApplication() error {
	if p.host.Exec == "" {
		return nil
	}
	p.Lease.Check()
	if p.Lease.Err() != nil {
		return errNoLease
	}
	process, err := p.writer.Spawn()
	if err != nil {
		return fmt.Errorf("start the application: %w", err)
	}
	p.app.process = process
	p.Lease.Guard(process)
	p.host.Log.Info("application started", "pid", process.PID)
	return nil
}

// applicationExited returns role.Done if the application starts again on this host.
func (p *Primary) applicationExited(ctx context.Context, t Tenure) role.Outcome {
	if p.isBeingRestored() {
		return p.becameUnfit(ctx, p.writer.InPlace())
	}
	if !t.Probation && p.restartsInPlace(ctx) {
		return role.Outcome{}
	}
	m, process := p.monitor.Load(), p.app.process
	p.Lease.ForbidPause()
	if p.Lease.Err() != nil {
		return p.leaseEnded()
	}
	if m.isClaimed() && process.WasStopped() { // for a reload
		return p.fence(<-m.successor)
	}
	p.host.Dir.MarkStopping()
	if process.Err == nil || ctx.Err() != nil {
		if p.host.Automatic && ctx.Err() == nil && p.app.service.RanBriefly() { // as one does that goes into the background
			p.app.service.Ended(errors.New("exit status 0"))
		}
		p.reportReady(t)
		return role.Outcome{Event: role.Stopped, Err: p.shutDown(ending{})}
	}
	p.app.service.Ended(process.Err)
	failure := fmt.Errorf("%w: %w", ErrApplication, process.Err)
	if err := p.shutDown(ending{handBack: t.Probation, crashed: true}); err != nil || !t.Probation {
		return role.Outcome{Event: role.Stopped, Err: errors.Join(failure, err)}
	}
	return role.Outcome{Event: role.HandedBack, Err: fmt.Errorf("%w; the database goes back to the old primary", failure)}
}

// restartApplication sends no request to the bucket. After an error, the main loop finds the reason to end.
func (p *Primary) restartApplication(ctx context.Context) error {
	if p.Lease.LastPause().Lasts() {
		p.retryLater()
		return errkind.Refuse("the application is paused until the bucket renews its lease: try again then")
	}
	p.host.Log.Info("restarting the application")
	p.app.service.Ended(nil)
	p.app.process.Stop(p.Lease, p.host.StopTimeout)
	p.app.respawn = nil
	if p.app.process != nil && p.app.process.Survived || ctx.Err() != nil || p.monitor.Load().isClaimed() {
		return errors.New("the application was stopped, and cannot start again on this host now: see holdfast's log")
	}
	if p.Lease.LastPause().Lasts() {
		p.Lease.End()
	}
	if err := p.startApplication(); err != nil {
		p.retryLater()
		return err
	}
	p.app.service.Launched()
	return nil
}

// retryLater schedules a start if there is no application.
func (p *Primary) retryLater() {
	if p.app.process == nil {
		p.app.respawn = time.After(respawnDelay)
	}
}

// restartsInPlace reports whether an application that has exited starts again on this host, and schedules that.
// Only `run` restarts one that has exited without an error.
func (p *Primary) restartsInPlace(ctx context.Context) bool {
	if p.app.process.WasStopped() || p.app.process.Err == nil && !p.host.Automatic || ctx.Err() != nil || p.Lease.Err() != nil {
		return false
	}
	cause := p.app.process.Err
	if !p.app.service.RanBriefly() {
		p.app.failures = 0
	} else if cause == nil { // as one does that goes into the background
		cause = errors.New("exit status 0")
	}
	p.app.failures++
	if p.app.failures >= maxFailures && p.gainsFromStop() {
		return false
	}
	p.app.process.Kill() // what it has left behind
	if p.app.process.Survived {
		return false
	}
	p.host.Log.Error("the application exited, starting it again", "error", cmp.Or(cause, errors.New("exit status 0")))
	if p.app.failures == 1 && p.app.process.Err != nil && !p.writer.SawCommit() {
		p.host.Log.Info(`the application exited before its first commit, and its own log says why. Only if that says "database is locked": ` + replicator.ExclusiveHint)
	}
	p.app.service.Ended(cause)
	p.monitor.Load().beatNow.Send()
	p.app.process, p.app.respawn = nil, time.After(min(time.Duration(p.app.failures-1)*respawnDelay/4, respawnDelay))
	return true
}

// gainsFromStop reports whether to end the run of an application that keeps failing. A standby may do better.
// Without one, a stop would only make the next start wait for the bucket, as it would the next version after a reload.
func (p *Primary) gainsFromStop() bool {
	return p.monitor.Load().readiness().Ready || !p.app.reloaded && !p.monitor.Load().isCutOff()
}
