package monitor

import (
	"context"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/syncrep"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// pollSession is a connection and the results cached between polls. One goroutine uses it at a
// time.
type pollSession struct {
	*session.Lease
	idle      bool // nothing has happened lately
	filesAt   time.Time
	detailsAt time.Time
	countAt   time.Time
	details   pollDetails
	history   historyCache
	standby   bool // as last seen
}

// pollDetails holds the results that are refreshed about once a second.
type pollDetails struct {
	of       *postmaster.Server
	slots    []cluster.Slot
	rejected bool
}

// filesDue reports whether to read files in this poll: always, except while idle.
func (w *pollSession) filesDue(now time.Time) bool {
	if w.idle && now.Sub(w.filesAt) < idleFilesInterval {
		return false
	}
	w.filesAt = now
	return true
}

// idleFilesInterval is the time between file reads while idle.
const idleFilesInterval = 500 * time.Millisecond

const PollSQL = `SELECT NOT pg_is_in_recovery(),
	CASE WHEN pg_is_in_recovery() THEN 0 ELSE (pg_current_wal_flush_lsn() - '0/0')::bigint END,
	CASE WHEN pg_is_in_recovery() THEN '' ELSE pg_walfile_name(pg_current_wal_insert_lsn()) END,
	current_setting('synchronous_standby_names'),
	CASE WHEN $1 THEN (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename NOT IN ('holdfast', 'holdfast_rescue', 'holdfast_replication', 'holdfast_rewind')) ELSE 0 END`

// pollResult holds the query results of one poll.
type pollResult struct {
	primary bool
	clients int // see clientCountDue
	// Of a primary:
	flushed   int64
	file, ssn string
	senders   []syncrep.Walsender
	// Of a standby:
	standby localwal.StandbyRow
}

// query sends one batch for the server's last known role, and a second if the role changed.
func (w *pollSession) query(ctx context.Context, count bool) (a pollResult, err error) {
	b := &pgx.Batch{}
	b.Queue(PollSQL, count).QueryRow(func(r pgx.Row) error { return r.Scan(&a.primary, &a.flushed, &a.file, &a.ssn, &a.clients) })
	w.queueRoleQuery(b, &a)
	if err := w.Conn.SendBatch(ctx, b).Close(); err != nil {
		return a, err
	}
	if w.standby == a.primary { // the role changed
		w.standby, b = !a.primary, &pgx.Batch{}
		w.queueRoleQuery(b, &a)
		err = w.Conn.SendBatch(ctx, b).Close()
	}
	return a, err
}

func (w *pollSession) queueRoleQuery(b *pgx.Batch, a *pollResult) {
	if w.standby {
		b.Queue(localwal.StandbySQL).QueryRow(a.standby.Scan)
		return
	}
	b.Queue(syncrep.SendersSQL).Query(func(r pgx.Rows) (err error) {
		a.senders, err = pgx.CollectRows(r, syncrep.ScanSender)
		return err
	})
}

// flushTracker rounds flush positions down to record boundaries. A position on a page boundary
// may be inside a record that is never completed, and a node seen there would later appear to
// have lost WAL.
type flushTracker struct {
	mu      sync.Mutex
	of      *postmaster.Server
	flushed cluster.LSN
	senders map[cluster.Member]cluster.LSN
}

// end returns the primary's end of WAL and adjusts senders in place: a position on a page
// boundary keeps its previous value. Senders are sampled later than flushed, so they can raise
// the result.
func (x *flushTracker) end(s *postmaster.Server, flushed cluster.LSN, senders []cluster.Sender) cluster.LSN {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.of != s {
		x.of, x.flushed, x.senders = s, 0, map[cluster.Member]cluster.LSN{}
	}
	if flushed%wal.PageSize != 0 || x.flushed == 0 {
		x.flushed = flushed
	}
	end := x.flushed
	for n := range senders {
		w := &senders[n]
		if !w.Named || w.Flush == 0 { // no reply yet, and an earlier stream's position may be stale
			continue
		}
		if w.Flush%wal.PageSize != 0 {
			x.senders[w.Member] = w.Flush
		}
		w.Flush = x.senders[w.Member]
		end = max(end, w.Flush)
	}
	return end
}

// historyCache keeps the histories of timelines: a history file never changes.
type historyCache map[cluster.Timeline][]cluster.Branch

// of returns the history of the timeline in a WAL file name.
func (h *historyCache) of(dir, walFile string) ([]cluster.Branch, error) {
	n, err := strconv.ParseUint(walFile[:min(8, len(walFile))], 16, 32)
	if err != nil {
		return nil, err
	}
	tl := cluster.Timeline(n)
	if b, ok := (*h)[tl]; ok {
		return b, nil
	}
	b, err := localwal.ReadHistory(filepath.Join(dir, "pg_wal"), tl)
	if err != nil {
		return nil, err
	}
	if *h == nil {
		*h = historyCache{}
	}
	(*h)[tl] = b
	return b, nil
}
