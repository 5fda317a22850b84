package primary

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
)

// report reads only memory, so neither the disk nor the application's transactions can delay a renewal.
func (m *monitor) report() replica.Heartbeat {
	beat := m.news()
	m.primary.writer.Describe(&beat)
	return beat
}

// enteringReport is that of a primary whose application has not started.
func (m *monitor) enteringReport() replica.Heartbeat {
	beat := m.report()
	beat.Entering = true
	return beat
}

// news is a heartbeat without the description of the databases.
func (m *monitor) news() replica.Heartbeat {
	p := m.primary
	status, app := p.writer.Status(), p.app.service.State(time.Now())
	beat := replica.Heartbeat{
		TXID: status.TXID, Through: status.Through, Lag: status.Lag.Seconds(), NeedsBase: status.NeedsBase, Alarms: m.healthWith(status, time.Now()).Alarms,
		Supervised: p.host.Exec != "", Automatic: p.host.Automatic, Exits: app.Exits, Unanswered: app.Starting, Link: p.describeLink(),
		Period: m.timing.Heartbeat.Seconds(), Poll: m.timing.Poll.Seconds(), StopTimeout: p.host.StopTimeout.Seconds(),
	}
	m.update(func() { beat.State, beat.Probation = m.state, m.probation })
	beat.Entering = beat.State == replica.Running && p.Lease.LastPause().Lasts() // or the standbys would wait for a primary that only writes heartbeats
	return beat
}

func (m *monitor) health() health.Health { return m.healthWith(m.primary.writer.Status(), time.Now()) }

func (m *monitor) healthWith(status replicator.Status, now time.Time) health.Health {
	p := m.primary
	h := health.Health{Role: replica.RolePrimary, Epoch: m.epoch.Number, TXID: status.TXID, Lag: status.Lag.Seconds(), Ready: status.Ready}
	pause := p.Lease.LastPause()
	m.update(func() {
		h.Writable = m.state == replica.Running && p.Lease.Err() == nil && !pause.Lasts() && m.unwritable == nil
		if err := m.outage(pause, now); err != nil {
			h.Raise(alarm.SQLiteBucket, err)
		}
		if m.unwritable != nil {
			h.Raise(alarm.SQLiteUnwritable, m.unwritable)
		}
	})
	h.Alarms = append(h.Alarms, status.Alarms...)
	p.app.service.State(now).Amend(&h)
	if h.Writable && p.sender.Stalled() { // without a lease, the application is not paused
		h.Writable = false
		h.Alarms = slices.DeleteFunc(h.Alarms, func(a replica.Alarm) bool { return a.Name == alarm.SQLiteBucket || a.Name == alarm.SQLiteWriteLock })
		h.Raise(alarm.SQLiteBucket, errors.New("commits wait, because neither the bucket nor the standby answers: bring either back"))
	}
	return h
}

// outage returns nil unless the bucket has not answered for too long. The caller holds m.mu.
func (m *monitor) outage(pause child.Pause, now time.Time) error {
	silence := max(now.Sub(m.contact.confirmed), now.Sub(m.contact.announced))
	isSilent := silence > replica.Heartbeat{Period: m.timing.Heartbeat.Seconds()}.Timeout()
	isLongPause := pause.Lasts() && m.primary.host.Clock()-pause.Began > briefPause
	failure, isRunning := cmp.Or(m.claimErr, m.beatErr), m.state == replica.Running
	switch cause := cmp.Or(failure, errors.New("the bucket does not answer")); {
	case m.isDetached:
		return fmt.Errorf("this host has started without the bucket, and uploads nothing: %w", cause)
	case !isSilent && !isLongPause, !isRunning && failure == nil: // the heartbeats of a stopping primary end
		return nil
	case pause.Lasts() && isRunning:
		return fmt.Errorf("the application is paused until the bucket renews its lease: %w", cause)
	default:
		return cause
	}
}
