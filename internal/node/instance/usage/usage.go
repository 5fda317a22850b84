// Package usage raises the alarms about how applications use a server: too many connections,
// a forgotten transaction, and a table that vacuum does not keep up with.
package usage

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
)

var (
	alarmConnections = alarm.Define("connections")
	alarmTransaction = alarm.Define("long-transaction")
	alarmVacuum      = alarm.Define("vacuum-behind")
	// AlarmNoConnections is raised while only superusers can log in.
	AlarmNoConnections = alarm.Define("connections-full")
	// AlarmUnwritable is raised on a primary where every application database is read-only or closed.
	AlarmUnwritable = alarm.Define("databases-read-only")
)

const (
	interval = 10 * time.Second
	// defaultLongTransaction applies unless the setting holdfast.long_transaction is a duration or off.
	defaultLongTransaction = 2 * time.Hour
)

// Watch is used by one goroutine. An idle server costs it two queries per interval.
type Watch struct {
	Alarms *alarm.Board
	// Connect opens a session in another database.
	Connect func(ctx context.Context, like *pgx.Conn, database string) (*pgx.Conn, error)

	checkedAt  time.Time
	crowded    bool
	unwritable bool
	databases  map[string]*database
}

// activitySQL leaves out vacuum and replication, which hold no snapshot of a client.
const activitySQL = `SELECT (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'),
	current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int - coalesce(current_setting('reserved_connections', true)::int, 0),
	coalesce(current_setting('holdfast.long_transaction', true), ''), coalesce(age, 0), coalesce(what, ''),
	ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn ORDER BY oid),
	ARRAY(SELECT pg_stat_get_db_tuples_updated(oid) + pg_stat_get_db_tuples_deleted(oid) FROM pg_database WHERE datallowconn ORDER BY oid)
	FROM (SELECT) one LEFT JOIN (
		SELECT extract(epoch FROM now() - xact_start)::float8, format('a transaction of %I in database %I (%s) has been open since %s. SELECT pg_terminate_backend(%s) ends it',
				usename, datname, state, date_trunc('second', xact_start), pid)
			FROM pg_stat_activity WHERE backend_type = 'client backend' AND xact_start IS NOT NULL AND query !~* '^\s*vacuum'
		UNION ALL SELECT extract(epoch FROM now() - prepared)::float8, format('the transaction %L in database %I has been prepared since %s. COMMIT PREPARED %1$L or ROLLBACK PREPARED %1$L ends it',
				gid, database, date_trunc('second', prepared))
			FROM pg_prepared_xacts WHERE NOT pg_is_in_recovery()
		ORDER BY 1 DESC LIMIT 1) oldest (age, what) ON true`

const busiestSQL = `SELECT format('%s are of %I in database %I, and %s of those are idle', count(*), usename, datname, count(*) FILTER (WHERE state = 'idle'))
	FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename IS NOT NULL GROUP BY usename, datname ORDER BY count(*) DESC LIMIT 1`

// Check does what is due. After an error the alarms stay as they were.
func (w *Watch) Check(ctx context.Context, conn *pgx.Conn, primary bool) error {
	if time.Since(w.checkedAt) < interval-time.Second/2 && !w.crowded && !w.unwritable {
		return nil
	}
	w.checkedAt = time.Now()
	var sessions, limit int
	var setting, oldest, text, full string
	var age float64
	var names []string
	var changes []int64
	if err := conn.QueryRow(ctx, activitySQL).Scan(&sessions, &limit, &setting, &age, &oldest, &names, &changes); err != nil {
		return err
	}
	if after := longTransaction(setting); after == 0 || age < after.Seconds() {
		oldest = ""
	}
	w.Alarms.Set(alarmTransaction, oldest)
	if w.crowded = isCrowded(sessions, limit, w.crowded); w.crowded {
		if err := conn.QueryRow(ctx, busiestSQL).Scan(&text); err != nil {
			return err
		}
		text = fmt.Sprintf("%d of %d connections are in use; %s", min(sessions, limit), limit, text) // superusers may exceed it
	}
	if sessions >= limit {
		full = "new clients are refused: " + text
	}
	w.Alarms.Set(alarmConnections, text)
	w.Alarms.Set(AlarmNoConnections, full)
	if !primary { // a standby keeps no statistics on dead rows
		names = nil
	}
	w.Alarms.Set(alarmVacuum, w.checkVacuum(ctx, conn, names, changes))
	return w.checkWritable(ctx, conn, primary)
}

func (w *Watch) checkWritable(ctx context.Context, conn *pgx.Conn, primary bool) (err error) {
	text := ""
	if primary {
		if text, err = unwritable(ctx, conn); err != nil {
			return err
		}
	}
	w.unwritable = text != ""
	w.Alarms.Set(AlarmUnwritable, text)
	return nil
}

// Stopped ends the alarms whose sessions have ended with the server.
func (w *Watch) Stopped() {
	w.crowded = false
	w.Alarms.Set(alarmConnections, "")
	w.Alarms.Set(AlarmNoConnections, "")
	w.Alarms.Set(alarmTransaction, "")
}

// isCrowded begins at 90 % and ends below 80 %.
func isCrowded(sessions, limit int, was bool) bool {
	return 10*sessions >= 9*limit || was && 10*sessions >= 8*limit
}

// longTransaction returns 0 for off.
func longTransaction(setting string) time.Duration {
	if setting == "off" {
		return 0
	}
	if d, err := config.ParseDuration(setting); err == nil && d > 0 {
		return d
	}
	return defaultLongTransaction
}
