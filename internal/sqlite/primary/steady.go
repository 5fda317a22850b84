package primary

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// A primary is steady while it has a fit standby and nothing to report. The link then carries the lease and
// the signs of life, so both hosts send few requests. See "The steady state" in DESIGN.md.

const (
	// steadyAfter is how long nothing must have happened.
	steadyAfter = 10 * time.Second
	// steadyAgain is the same after an answer of the standby that was only late.
	steadyAgain = 2 * time.Second
	// newsPeriod is the time between two looks at what a heartbeat would say.
	newsPeriod = 500 * time.Millisecond
)

func (m *monitor) isSteady() bool { return m.primary.sender.IsSteady() }

// heartbeatPeriod is the time from a heartbeat that is sent now to the next one.
func (m *monitor) heartbeatPeriod(steady bool) time.Duration {
	if steady {
		return max(m.timing.Heartbeat, replica.SteadyHeartbeat)
	}
	return m.timing.Heartbeat
}

// steadyReport is report with the timing of the steady state.
func (m *monitor) steadyReport() replica.Heartbeat {
	beat := m.report()
	if !beat.HasNews() && beat.Link.Standby.Current {
		poll, _ := m.claimPeriods(true)
		beat.Steady, beat.Period, beat.Poll = true, m.heartbeatPeriod(true).Seconds(), poll.Seconds()
	}
	return beat
}

// watchSteadiness begins and ends the steady state.
func (m *monitor) watchSteadiness(ctx context.Context) {
	defer m.primary.sender.SetSteady(replica.Position{})
	due, looked, news := time.Now().Add(steadyAfter), time.Time{}, true
	for pulse.Sleep(ctx, failover.PingPeriod) {
		now, steady := time.Now(), m.isSteady()
		uploaded, calm := m.isCalm(now, steady)
		if calm && now.Sub(looked) >= newsPeriod {
			looked, news = now, m.news().HasNews()
		}
		switch {
		case !calm || news:
			due = now.Add(steadyAfter)
		case !m.primary.sender.HasFitStandby():
			due = timemath.Later(due, now.Add(steadyAgain))
		}
		switch {
		case now.Before(due) && steady:
			m.endSteadiness()
		case !now.Before(due):
			m.primary.sender.SetSteady(uploaded)
			m.update(func() { m.contact.announced = now }) // no heartbeat is overdue
			m.primary.hosts.vouch(m.primary.describeLink().Standby.Node, now)
			if !steady {
				m.beatNow.Send()
			}
		}
	}
}

// isCalm checks what must end the steady state at once.
func (m *monitor) isCalm(now time.Time, steady bool) (uploaded replica.Position, calm bool) {
	if !m.primary.sender.HasCurrentStandby() {
		return uploaded, false
	}
	m.update(func() {
		bucketWorks := m.beatErr == nil && m.claimErr == nil && now.Sub(m.contact.stored) < m.heartbeatPeriod(steady)+m.timing.Heartbeat
		calm = bucketWorks && m.state == replica.Running && !m.mayStop
	})
	count := m.primary.writer.Count()
	return replica.Position{Epoch: m.epoch.Number, TXID: count.ReadBack}, calm && count.ReadBack > 0 && !count.Closed
}

// endSteadiness earns the bucket's lease again, in less time than it takes to give the standby up.
func (m *monitor) endSteadiness() {
	m.primary.sender.SetSteady(replica.Position{})
	m.hostsNow.Send()
	var running bool
	m.update(func() { running = m.state == replica.Running })
	if running {
		m.beatNow.Send()
	} else { // a heartbeat now would delay the last one
		time.AfterFunc(m.timing.Heartbeat, m.beatNow.Send)
	}
}

// renewIfSteadinessEnds follows a steady heartbeat. Until the next one may be written, this one can still earn a lease.
func (m *monitor) renewIfSteadinessEnds(ctx context.Context) {
	spacing, cancel := context.WithTimeout(ctx, replica.WriteSpacing)
	defer cancel()
	if wait.Until(spacing, failover.PingPeriod/4, func() bool { return !m.isSteady() }) != nil {
		return
	}
	began := time.Now()
	next, err := m.primary.keeper.RenewAnnounced(ctx)
	m.checkedClaims(ctx, next, began, err)
}

// leaveSteadinessForGood returns once the bucket's lease is in force, so that a stop does not depend on the standby.
func (m *monitor) leaveSteadinessForGood(ctx context.Context) {
	began := time.Now()
	m.update(func() { m.mayStop = true })
	var bucketWorks bool
	m.update(func() { bucketWorks = m.beatErr == nil && m.claimErr == nil })
	if isRenewing := bucketWorks && !m.primary.sender.HasBucketLease(); !m.isSteady() && !isRenewing { // the standby may have stopped a moment ago
		return
	}
	_ = wait.Until(ctx, 10*time.Millisecond, func() (renewed bool) { // otherwise the link's lease must do
		m.update(func() { renewed = m.contact.renewed.After(began) })
		return renewed
	})
}

// claimPeriods returns the time between two reads of the hint, and between two listings of the claims. poll is 0 if each renewal lists them.
func (m *monitor) claimPeriods(steady bool) (poll, list time.Duration) {
	switch {
	case steady:
		return max(m.timing.Poll, host.SteadyPoll), max(m.timing.List, host.SteadyList)
	case m.primary.host.Automatic:
		return 0, 0
	}
	return m.timing.Poll, m.timing.List
}
