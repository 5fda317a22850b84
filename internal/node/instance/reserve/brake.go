package reserve

import (
	"context"
	"math"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
)

// brakeStep is how much more space must go before sessions are ended again.
const brakeStep = 8 << 20

// brake ends the sessions that use up the reserve in ways that no trigger stops. It acts only while
// the free space falls, so a small statement still runs on a full disk.
type brake struct {
	*Keeper
	mark int64 // the most that was free since it last acted
}

// endSQL never cancels: a statement that is cancelled while it waits for a standby reports a commit.
const endSQL = `WITH large AS (SELECT substring(name FROM '^pgsql_tmp(\d+)\.')::int AS pid FROM pg_ls_tmpdir() GROUP BY 1 HAVING sum(size) > $1),
chosen AS MATERIALIZED (SELECT pid, backend_type, datname, usename FROM pg_stat_activity
	WHERE datname IS NOT NULL AND backend_type <> 'walsender' AND application_name NOT IN ($4, $5) AND wait_event IS DISTINCT FROM 'SyncRep' AND state = 'active'
	AND (pid IN (TABLE large)
		OR $2 AND (backend_xid IS NOT NULL OR pid IN (SELECT pid FROM pg_stat_progress_vacuum UNION SELECT pid FROM pg_stat_progress_create_index))
		OR $3 AND query_start < now() - interval '0.5 s'))
SELECT format('%s %s of %s in %s', backend_type, pid, usename, datname) FROM chosen WHERE pg_terminate_backend(pid)`

func (b *brake) check(ctx context.Context, s state) {
	free, reserve := s.disk.Free, s.disk.Reserve()
	b.mark = max(b.mark, free)
	running, primary := b.server()
	if !running || free >= s.disk.Resume() || free > b.mark-brakeStep {
		return
	}
	b.mark = free
	writers, everyone := primary && free < reserve/2, primary && free < reserve/3
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	var ended []string
	err := b.sessions.WithNew(ctx, func(c *pgx.Conn) (err error) {
		rows, _ := c.Query(ctx, endSQL, reserve/4, writers, everyone, pgname.AgentApplication, pgname.InspectApplication)
		ended, err = pgx.CollectRows(rows, pgx.RowTo[string])
		return err
	})
	if err != nil {
		b.mark = math.MaxInt64 // try again at once
		b.Log.Debug("cannot end the sessions that fill the disk", "error", err)
	} else if len(ended) > 0 {
		b.Log.Warn("ended sessions that were filling the disk", "sessions", ended, "free_mb", free>>20)
	}
}
