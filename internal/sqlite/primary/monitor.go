package primary

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// monitor keeps a primary's place in one epoch: it writes the heartbeats, and looks for claims and for other hosts.
// Each job has its own goroutine, so a request that hangs cannot delay an alarm or the fence.
type monitor struct {
	primary *Primary
	epoch   *replica.Epoch
	timing  host.Timing
	// isDetached says that the primary has started without the bucket. The epoch is then only the last one that it knows.
	isDetached bool
	stop       func()          // also halts the replication
	life       context.Context // ends with stop
	end        func()

	// These reach the main loop.
	successor chan *replica.Epoch
	unfit     chan error           // the primary must resign
	reached   chan replica.History // the bucket has answered a primary that is detached

	answer                    sync.Once
	beatNow, hostsNow, ageNow routine.Signal
	claimCheck                routine.Shared // of the callers of sync

	// A renewal takes mu, so nothing may use a file or the log while it holds mu.
	mu        sync.Mutex
	state     replica.State
	probation bool
	mayStop   bool // a stop is being prepared, so the primary must not become steady
	contact   contact
	claimErr  error // of the last look for claims
	beatErr   error // of the last heartbeat
	// unwritable says why the primary cannot commit, or is nil.
	unwritable error
}

// contact is when the bucket last answered.
type contact struct {
	confirmed time.Time // the epoch was known to be the newest
	announced time.Time // a heartbeat was stored, or the primary was steady
	stored    time.Time // a heartbeat was stored
	renewed   time.Time // the last one began that was not steady
}

func (p *Primary) newMonitor(e *replica.Epoch) *monitor {
	now := time.Now()
	m := &monitor{
		primary: p, epoch: e, timing: p.leaseTiming(), stop: func() {}, state: replica.Running, contact: contact{confirmed: now, announced: now},
		successor: make(chan *replica.Epoch, 1), unfit: make(chan error, 1), reached: make(chan replica.History),
		beatNow: routine.NewSignal(), hostsNow: routine.NewSignal(), ageNow: routine.NewSignal(),
	}
	m.life, m.end = context.WithCancel(context.Background())
	return m
}

// run keeps the lease until the replication has halted, because that may be waiting for a lock or the disk.
func (m *monitor) run(ctx context.Context) {
	renewals, endRenewals := context.WithCancel(context.WithoutCancel(ctx))
	var jobs sync.WaitGroup
	jobs.Go(func() { m.watchFitness(ctx, renewals, endRenewals) })
	if m.isDetached {
		jobs.Go(func() { m.awaitBucket(ctx) })
	} else {
		jobs.Go(func() { m.sendHeartbeats(renewals) })
		for _, job := range []func(context.Context){m.watchClaims, m.watchAge, m.watchSteadiness, m.watchHosts, m.prune} {
			jobs.Go(func() { job(ctx) })
		}
	}
	<-ctx.Done()
	m.end()
	m.primary.writer.Halt()
	endRenewals()
	jobs.Wait()
}

func (m *monitor) update(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
}

func (m *monitor) markStopping() { m.update(func() { m.state = replica.Stopping }) }

// isStopping may be called on a nil monitor, as may claimError.
func (m *monitor) isStopping() (stopping bool) {
	if m != nil {
		m.update(func() { stopping = m.state != replica.Running })
	}
	return stopping
}

func (m *monitor) claimError() (err error) {
	if m != nil {
		m.update(func() { err = m.claimErr })
	}
	return err
}

// bucketError returns that of the last look for claims or of the last heartbeat.
func (m *monitor) bucketError() (err error) {
	m.update(func() { err = cmp.Or(m.claimErr, m.beatErr) })
	return err
}

func (m *monitor) isOnProbation() (is bool) {
	m.update(func() { is = m.probation })
	return is
}

func (m *monitor) endProbation() {
	m.update(func() { m.probation = false })
	m.beatNow.Send()
}

// isClaimed reports whether a claim waits for the main loop.
func (m *monitor) isClaimed() bool { return len(m.successor) > 0 }

// watchClaims looks for claims while no renewal does that often enough.
func (m *monitor) watchClaims(ctx context.Context) {
	r := m.primary.host.Replica
	known, polled, listed := "", time.Time{}, time.Time{}
	for next := (*replica.Epoch)(nil); next == nil && wait.Sleep(ctx, m.timing.Poll); {
		poll, list := m.claimPeriods(m.isSteady())
		if poll == 0 || time.Since(polled) < poll-m.timing.Poll/2 {
			continue
		}
		polled = time.Now()
		request, end := m.primary.requests.Begin(ctx)
		hint, err := r.Hint(request)
		if err == nil && (hint != known || polled.Sub(listed) >= list) {
			if next, err = r.Successor(request, m.epoch); err == nil {
				known, listed = hint, polled
			}
		}
		end()
		m.checkedClaims(ctx, next, polled, err)
	}
}

// checkedClaims records the outcome of a look for claims.
func (m *monitor) checkedClaims(ctx context.Context, next *replica.Epoch, began time.Time, err error) {
	m.update(func() {
		m.claimErr = err
		if err == nil {
			m.contact.confirmed = timemath.Later(m.contact.confirmed, began)
		}
	})
	if next != nil {
		m.answer.Do(func() {
			m.successor <- next
			if next.Started.IsZero() {
				go func() { _ = m.primary.host.Replica.Answer(ctx, next) }() // without it, only a failover waits less
			}
		})
	}
}

// sendHeartbeats does not wait for a slow renewal before it sends the next one.
func (m *monitor) sendHeartbeats(ctx context.Context) {
	p := m.primary
	requests, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	var running sync.WaitGroup
	for pause := m.timing.Heartbeat; m.beatNow.Await(ctx, pause) && p.keeper.AwaitTurn(ctx) == nil; {
		began, steady, done := time.Now(), m.isSteady(), make(chan error, 1)
		running.Go(func() {
			err := m.renew(requests, steady)
			done <- err
			if steady && err == nil {
				m.renewIfSteadinessEnds(ctx)
			}
		})
		var overdue <-chan time.Time
		if p.keeper.Lease > 0 {
			overdue = time.After(m.timing.Heartbeat)
		}
		select {
		case <-ctx.Done():
		case <-overdue:
			pause = 0
		case err := <-done:
			pause = m.heartbeatPeriod(steady) - time.Since(began)
			if err != nil {
				pause = replica.ClaimPoll
			}
		}
	}
	// A request that is cancelled at once could land after the final heartbeat.
	if p.Lease.Err() != nil && !m.isStopping() {
		abort() // none follows, and the host must be quick to resume
	} else if p.keeper.Lease > 0 {
		defer time.AfterFunc(failover.RequestLimit(p.keeper.Lease), abort).Stop()
	}
	running.Wait()
}

// renew writes a heartbeat. Unless that is steady, it also renews the bucket's lease.
func (m *monitor) renew(ctx context.Context, steady bool) (err error) {
	keeper := m.primary.keeper
	request, end := m.primary.requests.Begin(ctx)
	defer end()
	began := time.Now()
	var next *replica.Epoch
	if steady {
		err = keeper.Announce(request, m.steadyReport)
	} else {
		next, err = keeper.Renew(request, m.report)
	}
	hasListed := keeper.Lease > 0 && !steady
	var overtaken bool
	m.update(func() {
		overtaken = err != nil && hasListed && m.contact.confirmed.After(began)
		if !overtaken {
			m.beatErr = err
		}
		if err == nil {
			m.contact.announced, m.contact.stored = time.Now(), time.Now()
		}
		if err == nil && !steady {
			m.contact.renewed = timemath.Later(m.contact.renewed, began)
		}
	})
	if hasListed && !overtaken {
		m.checkedClaims(ctx, next, began, err)
	}
	return err
}

// silence returns for how long no heartbeat has reached the bucket.
func (m *monitor) silence() (d time.Duration) {
	m.update(func() { d = time.Since(m.contact.announced) })
	return d
}

// isCutOff reports whether heartbeats or uploads fail to reach the bucket.
func (m *monitor) isCutOff() bool {
	return m.isDetached || m.bucketError() != nil || m.silence() > 2*m.timing.Heartbeat || m.primary.writer.Status().UploadsFail
}
