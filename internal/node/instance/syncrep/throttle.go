package syncrep

import (
	"context"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

// The throttle sets commit_delay, a pause before each flush of WAL. It changes nothing about what
// a commit waits for, and Postgres limits it to maxCommitDelay, so writes never stop.
const (
	maxCommitDelay = 100 * time.Millisecond
	throttleLevels = 10 // each doubles the delay
	// throttleRelease is the time between two steps down. Faster ones would overshoot, because
	// each doubles the rate of commits.
	throttleRelease = time.Second
)

// throttleState decides how much commits are delayed.
type throttleState struct {
	level     int
	changedAt time.Time
	worst     time.Duration // the longest estimate at the previous step
}

// step returns the delay for the synchronous standbys' meters. It sets in at half the limit, and is
// at its maximum at the limit. A standby whose replay is paused or stuck does not count, because
// slower commits would not help it.
func (t *throttleState) step(now time.Time, limit time.Duration, standbys []observed.ReplayMeter) time.Duration {
	var worst time.Duration
	counted := false
	for _, m := range standbys {
		if m.Stalled() {
			continue
		}
		counted = true
		if takes, known := m.Estimate(); known && m.Behind && m.MovedAt.Equal(m.At) {
			worst = max(worst, takes)
		} else if m.Behind { // it has just stopped, perhaps for one long record
			worst = max(worst, min(t.worst, limit/2))
		}
	}
	wanted := int(math.Ceil(throttleLevels * min(2*worst.Seconds()/limit.Seconds()-1, 1)))
	switch {
	case !counted:
		t.level = 0
	case wanted > t.level:
		t.level, t.changedAt = min(wanted, t.level+2), now
	case wanted < t.level && t.level > 0 && worst <= t.worst && now.Sub(t.changedAt) >= throttleRelease:
		t.level, t.changedAt = t.level-1, now
	}
	t.worst = worst
	if t.level == 0 {
		return 0
	}
	return (maxCommitDelay >> (throttleLevels - t.level)).Truncate(time.Microsecond)
}

// Throttle slows a primary's commits while a synchronous standby's replay falls behind.
type Throttle struct {
	*pgenv.Env
	config     *pgconf.Config
	observed   *observed.State
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions

	// Used only by run.
	state  throttleState
	meters map[int32]observed.ReplayMeter // by walsender
}

// NewThrottle does no I/O.
func NewThrottle(en *pgenv.Env, config *pgconf.Config, seen *observed.State, pm *postmaster.Postmaster, ss *session.Sessions) *Throttle {
	return &Throttle{Env: en, config: config, observed: seen, postmaster: pm, sessions: ss}
}

// Run adjusts the delay until ctx ends.
func (th *Throttle) Run(ctx context.Context) {
	for every := time.Second; pulse.Sleep(ctx, every); {
		own, delay := th.config.NodeConfig(), time.Duration(0)
		if seen, _ := th.observed.Last(); own.ThrottleCommits && seen.Running && seen.Primary && !seen.Foreign {
			every, delay = observed.ReplaySampleInterval, th.state.step(time.Now(), own.ReplayLimit(), th.sample(ctx))
		} else {
			every, th.state, th.meters = time.Second, throttleState{}, nil
		}
		th.apply(delay)
	}
}

// replaySQL uses the standby's clock, because its positions are as old as its last reply.
const replaySQL = `SELECT pid, reply_time, (flush_lsn - '0/0')::bigint, (replay_lsn - '0/0')::bigint FROM pg_stat_replication
	WHERE sync_state <> 'async' AND reply_time IS NOT NULL AND flush_lsn IS NOT NULL AND replay_lsn IS NOT NULL`

// sample returns the meters of the synchronous standbys that are connected.
func (th *Throttle) sample(ctx context.Context) (standbys []observed.ReplayMeter) {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	meters := map[int32]observed.ReplayMeter{}
	err := th.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
		var pid int32
		var at time.Time
		var flushed, replayed int64
		rows, _ := c.Query(ctx, replaySQL)
		_, err := pgx.ForEachRow(rows, []any{&pid, &at, &flushed, &replayed}, func() error {
			m := th.meters[pid]
			m.Observe(at, cluster.LSN(flushed), cluster.LSN(replayed))
			meters[pid], standbys = m, append(standbys, m)
			return nil
		})
		return err
	})
	if err != nil {
		th.Log.Debug("cannot read the standbys' replay positions", "error", err)
	}
	th.meters = meters
	return standbys
}

// apply also withdraws a delay that an earlier agent process left.
func (th *Throttle) apply(delay time.Duration) {
	was := th.config.CommitDelay()
	if delay == was {
		return
	}
	if err := th.config.EditPermit(func(p *pgconf.Permit) { p.CommitDelay = delay }); err != nil {
		th.Log.Warn("cannot change commit_delay", "error", err)
		return
	}
	th.postmaster.Reload()
	if was == 0 {
		th.Log.Warn("slowing commits, because a synchronous standby's replay falls behind")
	} else if delay == 0 {
		th.Log.Info("no longer slowing commits")
	}
}
