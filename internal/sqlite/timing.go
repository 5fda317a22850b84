package sqlite

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	samplePeriod   = 50 * time.Millisecond
	claimPoll      = 200 * time.Millisecond
	requestTimeout = 5 * time.Second
	prunePeriod    = 10 * time.Minute
)

// timing is how often a host sends the requests that it needs even when the database is idle.
type timing struct {
	heartbeat time.Duration
	poll      time.Duration // a GET that reveals a claim
	list      time.Duration // a listing, in case that hint was not written
	audit     time.Duration // a listing of the epoch's files
	survey    time.Duration // a standby's look at the epochs
	report    time.Duration // a standby's report on itself
}

func (o *Settings) timing() (t timing) {
	t.heartbeat = min(max(o.Interval-replica.HeartbeatInterval, replica.HeartbeatInterval), 30*time.Second)
	t.list = min(max(6*o.Interval, 10*time.Second), 2*time.Minute)
	t.audit = min(max(3*o.Interval, 8*time.Second), 2*time.Minute)
	t.survey = max(t.heartbeat, o.Interval)
	t.report = 4 * t.heartbeat
	t.poll = min(max(o.Interval/4, claimPoll), t.heartbeat)
	if renewal := failover.RenewalPeriod(o.FenceAfter); o.automatic {
		t.heartbeat = min(renewal, 30*time.Second)
		t.poll = t.heartbeat // each renewal lists the claims
		t.report = min(max(renewal, replica.HeartbeatInterval), 5*time.Second)
	} else if renewal > 0 {
		t.heartbeat = min(t.heartbeat, renewal)
	}
	return t
}
