package standby

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
)

// ConflictResolver lets queries on a standby hold up replay only while a failover stays within
// replay.max_delay. max_standby_streaming_delay bounds the time, but a promotion waits for bytes.
type ConflictResolver struct {
	*pgenv.Env
	config     *pgconf.Config
	postmaster *postmaster.Postmaster

	mu       sync.Mutex
	replayed cluster.LSN
	since    time.Time // when replay reached that position, or was last checked
}

// NewConflictResolver does no I/O.
func NewConflictResolver(en *pgenv.Env, config *pgconf.Config, pm *postmaster.Postmaster) *ConflictResolver {
	return &ConflictResolver{Env: en, config: config, postmaster: pm}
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
	` + observed.ReplayIsHeldSQL

// Resolve ends the queries that block replay if the backlog is large or the stream is down.
// Postgres starts a walreceiver only after it has replayed all local WAL.
func (cr *ConflictResolver) Resolve(ctx context.Context, c *pgx.Conn, s localwal.Status) {
	if cr.Reader || !cr.due(s, time.Now()) {
		return
	}
	minAge, ended := 0, 0
	if s.Streaming {
		minAge = 200
	}
	if c.QueryRow(ctx, conflictsSQL, minAge).Scan(&ended) != nil {
		return // no row means no conflict
	}
	if ended > 0 {
		cr.Log.Warn("terminated sessions that blocked WAL replay", "sessions", ended, "backlog_mb", uint64(s.Received-s.Replayed)>>20, "streaming", s.Streaming)
		cr.PollNow()
	}
	cr.postmaster.WakeReplay() // it sleeps for up to a second between checks
}

func (cr *ConflictResolver) due(s localwal.Status, now time.Time) bool {
	cr.mu.Lock()
	defer cr.mu.Unlock()
	if s.Replayed != cr.replayed {
		cr.replayed, cr.since = s.Replayed, now
	}
	if s.Received <= s.Replayed {
		return false
	}
	// Do not require a standstill here: a series of short conflicts also builds a backlog.
	if int64(s.Received-s.Replayed) > observed.MaxHeldBacklog(cr.config.NodeConfig().ReplayLimit()) {
		return true
	}
	if s.Streaming || now.Sub(cr.since) < conflictInterval {
		return false
	}
	cr.since = now
	return true
}
