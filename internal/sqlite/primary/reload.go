package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
)

// reloadProof is how long an application without a health URL must run for its restart to count.
const reloadProof = time.Second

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
		return errors.New("holdfast has stopped the application meanwhile: see its log")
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
			return fmt.Errorf("%w after its restart (%w): read its log", ErrApplication, cmp.Or(r.app.Err, errors.New("exit status 0")))
		case <-poll:
		}
		s := p.service.State(time.Now())
		if s.Silence != nil {
			return fmt.Errorf("%w after its restart: %w", ErrApplication, s.Silence)
		}
		if s.Serving && (p.HealthURL != "" || time.Since(began) > reloadProof) {
			return nil
		}
	}
}

// restartApplication sends no request to the bucket. After an error, the main loop finds the reason to end.
func (p *Primary) restartApplication(ctx context.Context) error {
	if p.Lease.LastPause().Lasts() {
		return errkind.Refuse("the application is paused until the bucket renews its lease: try again then")
	}
	p.Log.Info("restarting the application")
	p.service.Ended(nil)
	p.app.Stop(p.Lease, p.StopTimeout)
	p.reloading = true
	if p.app.Survived || ctx.Err() != nil || len(p.monitor.successor) > 0 {
		return errors.New("the application was stopped, and cannot start again on this host now: see holdfast's log")
	}
	if p.Lease.LastPause().Lasts() {
		p.Lease.End()
	}
	if err := p.startApplication(); err != nil {
		return err
	}
	p.reloading = false
	p.service.Launched()
	return nil
}
