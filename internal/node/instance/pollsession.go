package instance

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// pollSession is a connection and the results cached between polls. One goroutine uses it at a
// time.
type pollSession struct {
	*lease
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
	of       *server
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

const pollSQL = `SELECT NOT pg_is_in_recovery(),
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
	senders   []walsender
	// Of a standby:
	standby standbyRow
}

// query sends one batch for the server's last known role, and a second if the role changed.
func (w *pollSession) query(ctx context.Context, count bool) (a pollResult, err error) {
	b := &pgx.Batch{}
	b.Queue(pollSQL, count).QueryRow(func(r pgx.Row) error { return r.Scan(&a.primary, &a.flushed, &a.file, &a.ssn, &a.clients) })
	w.queueRoleQuery(b, &a)
	if err := w.conn.SendBatch(ctx, b).Close(); err != nil {
		return a, err
	}
	if w.standby == a.primary { // the role changed
		w.standby, b = !a.primary, &pgx.Batch{}
		w.queueRoleQuery(b, &a)
		err = w.conn.SendBatch(ctx, b).Close()
	}
	return a, err
}

func (w *pollSession) queueRoleQuery(b *pgx.Batch, a *pollResult) {
	if w.standby {
		b.Queue(standbySQL).QueryRow(a.standby.scan)
		return
	}
	b.Queue(sendersSQL).Query(func(r pgx.Rows) (err error) {
		a.senders, err = pgx.CollectRows(r, scanSender)
		return err
	})
}
