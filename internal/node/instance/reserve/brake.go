package reserve

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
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
const endSQL = `WITH chosen AS MATERIALIZED (SELECT pid, backend_type, datname, usename FROM pg_stat_activity
	WHERE datname IS NOT NULL AND backend_type <> 'walsender' AND application_name NOT IN ($4, $5) AND wait_event IS DISTINCT FROM 'SyncRep' AND state = 'active'
	AND (pid = ANY ($1::int[])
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
	spilling := b.spilling(s.path, reserve/4)
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	var ended []string
	err := b.sessions.WithNew(ctx, func(c *pgx.Conn) (err error) {
		rows, _ := c.Query(ctx, endSQL, spilling, writers, everyone, pgname.AgentApplication, pgname.InspectApplication)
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

// spilling returns the processes whose temporary files on the disk of path exceed limit. It walks the
// directories, because pg_ls_tmpdir leaves out the one that a parallel query has under its leader's ID.
func (b *brake) spilling(path string, limit int64) (pids []int32) {
	parents := []string{filepath.Join(b.DataDir, "base")}
	for _, link := range dircheck.Tablespaces(b.DataDir) {
		versions, _ := os.ReadDir(link)
		for _, v := range versions {
			parents = append(parents, filepath.Join(link, v.Name()))
		}
	}
	sizes := map[int32]int64{}
	for _, parent := range parents {
		if !sameDisk(parent, path) {
			continue
		}
		dir := filepath.Join(parent, "pgsql_tmp")
		entries, _ := os.ReadDir(dir) // the first spill creates it
		for _, e := range entries {
			var pid int32
			if _, err := fmt.Sscanf(e.Name(), "pgsql_tmp%d.", &pid); err == nil {
				sizes[pid] += diskspace.TreeSize(filepath.Join(dir, e.Name()))
			}
		}
	}
	for pid, size := range sizes {
		if size > limit {
			pids = append(pids, pid)
		}
	}
	return pids
}
