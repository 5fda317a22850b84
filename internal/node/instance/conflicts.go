package instance

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// conflictResolver lets queries on a standby hold up replay only while a failover stays within
// replay.max_delay. max_standby_streaming_delay bounds the time, but a promotion waits for bytes.
type conflictResolver struct {
	*env
	config     *pgConfig
	postmaster *postmaster

	mu       sync.Mutex
	replayed cluster.LSN
	since    time.Time // when replay reached that position, or was last checked
}

// newConflictResolver does no I/O.
func newConflictResolver(en *env, config *pgConfig, pm *postmaster) *conflictResolver {
	return &conflictResolver{env: en, config: config, postmaster: pm}
}

const conflictInterval = 20 * time.Millisecond

// conflictsSQL ends the sessions that the startup process waits for. Postgres does not show who
// holds a buffer pin, so conflicts other than locks end all transactions older than $1 ms.
const conflictsSQL = `SELECT (SELECT count(pg_terminate_backend(a.pid)) FROM pg_stat_activity a
		WHERE a.backend_type = 'client backend' AND a.usename <> 'holdfast_rewind'
		AND NOT (a.application_name = 'holdfast' AND a.usename IN ('holdfast', 'holdfast_rescue'))
		AND CASE WHEN s.wait_event = 'relation'
			THEN a.pid IN (SELECT h.pid FROM pg_locks h JOIN pg_locks w USING (database, relation) WHERE w.pid = s.pid AND NOT w.granted AND h.granted)
			ELSE coalesce(a.xact_start <= now() - $1::int * interval '1 ms', a.backend_xmin IS NOT NULL) END)
	` + replayIsHeldSQL

// resolve ends the queries that block replay if the backlog is large or the stream is down.
// Postgres starts a walreceiver only after it has replayed all local WAL.
func (cr *conflictResolver) resolve(ctx context.Context, c *pgx.Conn, s serverWAL) {
	if cr.cfg.Reader || !cr.due(s, time.Now()) {
		return
	}
	minAge, ended := 0, 0
	if s.streaming {
		minAge = 200
	}
	if c.QueryRow(ctx, conflictsSQL, minAge).Scan(&ended) != nil {
		return // no row means no conflict
	}
	if ended > 0 {
		cr.log.Warn("terminated sessions that blocked WAL replay", "sessions", ended, "backlog_mb", uint64(s.received-s.replayed)>>20, "streaming", s.streaming)
		cr.pollNow()
	}
	cr.postmaster.wakeReplay() // it sleeps for up to a second between checks
}

func (cr *conflictResolver) due(s serverWAL, now time.Time) bool {
	cr.mu.Lock()
	defer cr.mu.Unlock()
	if s.replayed != cr.replayed {
		cr.replayed, cr.since = s.replayed, now
	}
	if s.received <= s.replayed {
		return false
	}
	// Do not require a standstill here: a series of short conflicts also builds a backlog.
	if int64(s.received-s.replayed) > maxHeldBacklog(cr.config.nodeConfig().replayLimit()) {
		return true
	}
	if s.streaming || now.Sub(cr.since) < conflictInterval {
		return false
	}
	cr.since = now
	return true
}
