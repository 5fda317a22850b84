// Package primary owns a host's lease, its heartbeats and its application, and stops without losing a commit.
// Package replicator gets the databases into the bucket.
package primary

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/capture"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guest"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
)

const (
	poll       = 50 * time.Millisecond // of a wait for a condition
	fenceGrace = time.Second           // from SIGTERM to SIGKILL when another primary already accepts writes

	// After a planned handover, an application that fails within the probation gives the database back.
	// The promotion is reported once it has survived the first part. Both count from its first answer to --health-url.
	probation       = 3 * time.Second
	probationReport = time.Second
)

var ErrApplication = errors.New("the application failed")

// Primary is one run of a host in that role.
type Primary struct {
	host     *host.Host
	Lease    *child.Lease
	keeper   *failover.Keeper
	sender   *shipping.Sender
	requests routine.Requests
	monitor  atomic.Pointer[monitor] // of the current epoch; only the main loop replaces it
	hosts    hostWatch
	solitude solitude
	claimed  atomic.Bool // it is stopping for another host's claim

	writer   Writer                        // nil until the files are open
	local    *localWriter                  // the same, unless the simulator has replaced it
	source   shipping.Source               // nil without --exec, and before the first heartbeat
	captured atomic.Pointer[capture.Files] // the same for other goroutines, unless the simulator has replaced it
	app      supervised
	guests   *guest.Guests

	renewNow routine.Signal // the epoch's deleted files slow Litestream down

	// Only the main loop uses these.
	renewed   time.Time // when an aged epoch was last to be replaced
	continues bool      // the change of epoch that is under way may build on the last epoch
	yielding  bool      // close must seal the files
	watched   bool      // they were in place at the end of the run
}

// Tenure says how a run of the primary begins.
type Tenure struct {
	Epoch     *replica.Epoch
	Bases     map[string]*localfile.Base // of a new epoch; see host.StandbyCopy
	Exits     replica.Exits              // of the last primary's application
	Probation bool
	// Ready is called once the application serves, or with the reason why it does not although it runs. It may be nil.
	Ready func(silence error)
	// Ended is called with the result of the run. It may be nil.
	Ended func(error)

	txid      uint64            // 0 for a new epoch
	previous  replica.Heartbeat // of an epoch that resumes
	announced bool              // its first heartbeat is stored
	admit     Admission         // nil unless it begins without the bucket
}

// Epoch returns the one that the primary runs.
func (p *Primary) Epoch() *replica.Epoch { return p.monitor.Load().epoch }

// run starts the application, and serves until the run ends.
func (p *Primary) run(ctx context.Context, t Tenure) role.Outcome {
	if p.host.Precede != nil {
		defer p.host.Precede()()
	}
	defer p.endRun()
	p.app.service.Begin(t.Exits, p.host.HealthURL != "")
	run, endRun := context.WithCancel(context.Background())
	defer endRun()
	defer routine.Background(run, p.watchPauses)()
	defer p.host.Accept(host.Commands{
		Sync:   func(ctx context.Context) (replica.Position, error) { return p.sync(ctx, run) },
		Reload: func(ctx context.Context) error { return p.reload(ctx, run) },
		Link:   p.sender.Serve,
		Exec:   p.execServer,
		Guests: p.guests,
	})()
	if o := p.begin(ctx, t); o.Event != role.Done {
		return o
	}
	return p.serve(ctx, t)
}

func (p *Primary) endRun() {
	p.app.process.Kill()
	p.sender.Stop()
	p.host.ReportHealth(p.healthAfterRun)
	p.Lease.End()
	p.guests.End()
	p.host.Dir.ReleaseReserve()
	p.watched = p.yielding && p.writer.InPlace() == nil
	if m := p.monitor.Load(); m != nil {
		m.stop()
	}
}

// serve is the main loop.
func (p *Primary) serve(ctx context.Context, t Tenure) (o role.Outcome) {
	var report, probationEnd <-chan time.Time
	answers := routine.NewSignal() // the application has answered its health URL, or has failed to in time
	if p.host.HealthURL == "" {
		answers.Send()
	} else {
		defer routine.Background(ctx, func(ctx context.Context) { p.app.service.Watch(ctx, p.host.HealthURL, answers) })()
	}
	for o.Event == role.Done {
		select {
		case <-answers:
			if p.host.HealthURL != "" {
				p.monitor.Load().beatNow.Send()
			}
			if t.Probation {
				report, probationEnd = time.After(probationReport), time.After(probation)
			} else {
				p.reportReady(t)
			}
		case <-report:
			p.reportReady(t)
		case <-probationEnd:
			t.Probation = false
			p.monitor.Load().endProbation()

		case answer := <-p.app.reloads:
			answer <- p.reloadApplication(ctx)
		case <-p.app.respawn:
			if err := p.restartApplication(ctx); err != nil {
				p.host.Log.Warn("cannot start the application", "error", err)
			}
		case <-p.app.process.Done():
			o = p.applicationExited(ctx, t)

		case <-p.solitude.changed:
			p.recordSolitude()
		case history := <-p.monitor.Load().reached:
			o = p.attach(ctx, history, t.admit)
		case <-p.renewNow:
			p.renewEpoch()
		case <-p.writer.NeedsEpoch():
			if err := p.changeEpoch(); err != nil {
				p.host.Log.Error("cannot start a new epoch", "error", err)
			}

		case <-ctx.Done():
			o = role.Outcome{Event: role.Stopped, Err: p.stopOnRequest()}
		case next := <-p.monitor.Load().successor:
			o = p.fence(next)
		case <-p.Lease.Done():
			o = p.leaseEnded()
		case cause := <-p.monitor.Load().unfit:
			o = p.becameUnfit(ctx, cause)
		}
	}
	return o
}

func (p *Primary) reportReady(t Tenure) {
	if t.Ready != nil {
		t.Ready(p.app.service.State(time.Now()).Silence)
	}
}

// healthAfterRun keeps the alarm of a crash loop until the host has another role.
func (p *Primary) healthAfterRun() health.Health {
	h := health.Starting()
	h.Alarms = p.app.service.State(time.Now()).Exits.Alarms()
	return h
}

// begin announces the primary, and starts the replication and the application unless another host has a claim.
func (p *Primary) begin(ctx context.Context, t Tenure) role.Outcome {
	if p.host.Automatic {
		p.reserveSpace()
	}
	m := p.newMonitor(t.Epoch)
	m.probation, m.isDetached = t.Probation, t.admit != nil
	if err := p.writer.Prepare(ctx, replicator.Entry{Epoch: t.Epoch, TXID: t.txid, Last: t.previous, Bases: t.Bases, Detached: m.isDetached}); err != nil {
		return role.Fail(err)
	}
	p.writer.Enter()
	var next *replica.Epoch
	var err error
	if !t.announced && !m.isDetached {
		if t.Ready == nil { // a promotion has no time for it
			p.findSolitude(ctx, m)
		}
		if next, err = p.firstHeartbeat(ctx, t.Epoch, m.enteringReport); err != nil {
			return role.Fail(err)
		}
	}
	var o role.Outcome
	var mayHaveUploaded bool
	if next != nil {
		p.yielding, o = true, p.fencedBy(next)
	} else {
		mayHaveUploaded, o = p.launch(m)
	}
	if o.Event == role.Done {
		return o
	}
	m.stop() // no application has run, so nobody needs to wait for one
	switch {
	case m.isDetached:
	case t.txid == 0 && !mayHaveUploaded:
		_ = p.writeLastHeartbeat(t.Epoch, replica.Heartbeat{State: replica.Starting, Exits: t.Exits}, p.host.Dir.SealAtStart)
	case t.previous.State == replica.Stopped:
		_ = p.writeLastHeartbeat(t.Epoch, t.previous, p.host.Dir.SealAtStart)
	}
	return o
}

// launch starts the first monitor, and the application once the databases are open.
func (p *Primary) launch(m *monitor) (mayHaveUploaded bool, o role.Outcome) {
	h := p.host
	opened, err := p.startMonitor(m)
	if err != nil {
		return false, role.Fail(err)
	}
	if err := opened(); err != nil {
		return true, role.Fail(err)
	}
	if h.Exec != "" && !h.Dir.SealAtStart {
		if err := h.SavePrimary(h.Dir.Closing, true); err != nil {
			return true, role.Fail(err)
		}
	}
	p.startShipping()
	if err := p.startApplication(); errors.Is(err, errNoLease) {
		return true, p.leaseEnded()
	} else if err != nil {
		return true, role.Fail(err)
	}
	p.yielding = true
	p.app.service.Launched()
	p.endAdoption(m.epoch)
	p.guests.Open()
	return true, role.Outcome{}
}

// startMonitor also starts the replication, unless the bucket has yet to answer. opened is as in replicator.Set.Start.
func (p *Primary) startMonitor(m *monitor) (opened func() error, err error) {
	p.monitor.Store(m) // first, because the jobs read it
	opened = func() error { return nil }
	if !m.isDetached {
		opened, err = p.writer.Start(m.timing.Audit)
	}
	m.stop = routine.Background(context.Background(), m.run)
	p.host.ReportHealth(m.fullHealth)
	p.host.Joined.Store(true)
	return opened, err
}
