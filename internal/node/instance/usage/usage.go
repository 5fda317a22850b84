// Package usage raises the alarms about how applications use a server: too many connections,
// a forgotten transaction, and a table that vacuum does not keep up with.
package usage

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/postgres"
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

	checkedAt    time.Time
	crowded      bool
	ownLimitNear bool // of a role or database
	refusing     bool
	tables       map[string]tablesSeen
	databases    map[string]*database
}

// activitySQL leaves out vacuum and replication, which hold no snapshot of a client. It ignores
// small limits of roles and databases, which one job can use up on purpose.
const activitySQL = `WITH clients AS (SELECT * FROM pg_stat_activity WHERE backend_type = 'client backend'),
	transactions (age, what) AS (
		SELECT extract(epoch FROM now() - xact_start)::float8, format('a transaction of %s has been open since %s, and is %s. SELECT pg_terminate_backend(%s) ends it',
				` + postgres.SessionSQL + `, date_trunc('second', xact_start), state, pid)
			FROM clients WHERE xact_start IS NOT NULL AND query !~* '^\s*vacuum'
		UNION ALL SELECT extract(epoch FROM now() - prepared)::float8, format('the transaction %s of role %I in database %I has been prepared since %s. COMMIT PREPARED %1$s or ROLLBACK PREPARED %1$s ends it',
				CASE WHEN gid ~ '[^ -~]|  ' THEN 'E''' || (SELECT string_agg(CASE WHEN c ~ '[a-zA-Z0-9_-]' OR ascii(c) > 160 THEN c ELSE '\u' || lpad(to_hex(ascii(c)), 4, '0') END, '') FROM regexp_split_to_table(gid, '') c) || '''' ELSE quote_literal(gid) END,
				owner, database, date_trunc('second', prepared))
			FROM pg_prepared_xacts WHERE NOT pg_is_in_recovery()),
	limits (used, most, whose) AS (
		SELECT (SELECT count(*) FROM clients WHERE usesysid = r.oid), rolconnlimit, format('role %I', rolname) FROM pg_authid r WHERE rolconnlimit >= 5 AND NOT rolsuper
		UNION ALL SELECT (SELECT count(*) FROM clients WHERE datid = d.oid), datconnlimit, format('database %I', datname) FROM pg_database d WHERE datconnlimit >= 5)
SELECT (SELECT count(*) FROM clients),
	current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int - coalesce(current_setting('reserved_connections', true)::int, 0),
	coalesce(used, 0), coalesce(most, 1), coalesce(whose, ''),
	coalesce(current_setting('holdfast.long_transaction', true), ''), ARRAY(SELECT age FROM transactions), coalesce((SELECT what FROM transactions ORDER BY age DESC LIMIT 1), ''),
	ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn ORDER BY oid),
	ARRAY(SELECT pg_stat_get_db_tuples_updated(oid) + pg_stat_get_db_tuples_deleted(oid) FROM pg_database WHERE datallowconn ORDER BY oid)
	FROM (SELECT) one LEFT JOIN (TABLE limits ORDER BY used::float8 / most DESC LIMIT 1) tightest ON true`

// busiestSQL describes the largest groups of sessions. With $1, it counts only those whose role or
// database is near its own limit.
const busiestSQL = `WITH clients AS (SELECT *, count(*) OVER (PARTITION BY usesysid) AS of_role, count(*) OVER (PARTITION BY datid) AS of_database
		FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename IS NOT NULL)
	SELECT coalesce(string_agg(text, '' ORDER BY n DESC), '') FROM (
		SELECT count(*), format('; %s are of %s, and %s of those are idle', count(*), ` + postgres.SessionSQL + `, count(*) FILTER (WHERE state = 'idle'))
		FROM clients WHERE NOT $1 OR EXISTS (SELECT FROM pg_authid WHERE oid = usesysid AND rolconnlimit > 0 AND of_role >= 0.8 * rolconnlimit)
			OR EXISTS (SELECT FROM pg_database d WHERE d.oid = datid AND datconnlimit > 0 AND of_database >= 0.8 * datconnlimit)
		GROUP BY ` + postgres.SessionColumns + ` ORDER BY 1 DESC LIMIT 3) groups (n, text)`

// Check does what is due. After an error the alarms stay as they were.
func (w *Watch) Check(ctx context.Context, conn *pgx.Conn, primary bool) (err error) {
	if time.Since(w.checkedAt) < interval-time.Second/2 && !w.crowded && !w.refusing {
		return nil
	}
	w.checkedAt = time.Now()
	var sessions, limit, used, ownLimit int
	var whose, setting, oldest, text, full, unwritable string
	var ages []float64
	var names []string
	var changes []int64
	if err := conn.QueryRow(ctx, activitySQL).Scan(&sessions, &limit, &used, &ownLimit, &whose, &setting, &ages, &oldest, &names, &changes); err != nil {
		return err
	}
	w.Alarms.Set(alarm.LongTransaction, describeTransactions(ages, oldest, longTransaction(setting)))
	if primary {
		if full, unwritable, err = w.checkAccess(ctx, conn); err != nil {
			return err
		}
	}
	w.crowded, w.ownLimitNear = isCrowded(sessions, limit, w.crowded), isCrowded(used, ownLimit, w.ownLimitNear)
	var busiest string
	if w.crowded || w.ownLimitNear || full != "" {
		if err := conn.QueryRow(ctx, busiestSQL, !w.crowded).Scan(&busiest); err != nil {
			return err
		}
	}
	if w.crowded {
		text = fmt.Sprintf("%d of %d connections are in use%s", min(sessions, limit), limit, busiest) // superusers may exceed it
	} else if w.ownLimitNear {
		text = fmt.Sprintf("%s uses %d connections, and its CONNECTION LIMIT is %d%s", whose, used, ownLimit, busiest)
	}
	if sessions >= limit {
		full = "new clients are refused: " + text
	} else if full != "" {
		full += busiest
	}
	w.refusing = full+unwritable != ""
	w.Alarms.Set(alarm.Connections, text)
	w.Alarms.Set(alarm.ConnectionsFull, full)
	w.Alarms.Set(alarm.DatabasesReadOnly, unwritable)
	if !primary { // a standby keeps no statistics on dead rows
		names = nil
	}
	w.Alarms.Set(alarm.VacuumBehind, w.checkVacuum(ctx, conn, names, changes))
	return nil
}

// describeTransactions returns the text of alarm.LongTransaction. ages are in seconds, and a limit of 0 is off.
func describeTransactions(ages []float64, oldest string, limit time.Duration) string {
	switch n := len(slices.DeleteFunc(ages, func(age float64) bool { return age < limit.Seconds() })); {
	case limit == 0 || n == 0:
		return ""
	case n > 1:
		return fmt.Sprintf("%d transactions are older than %s; %s", n, limit, oldest)
	}
	return oldest
}

// Stopped ends the alarms whose sessions have ended with the server.
func (w *Watch) Stopped() {
	w.crowded, w.ownLimitNear = false, false
	w.Alarms.Set(alarm.Connections, "")
	w.Alarms.Set(alarm.ConnectionsFull, "")
	w.Alarms.Set(alarm.LongTransaction, "")
}

// isCrowded begins at 90 % and ends below 80 %.
func isCrowded(sessions, limit int, was bool) bool {
	return 10*sessions >= 9*limit || was && 10*sessions >= 8*limit
}

// LongTransactionSetting is the Postgres setting with the age at which a transaction raises an alarm.
const LongTransactionSetting = "holdfast.long_transaction"

// ParseLongTransaction returns 0 for off, and false for a value that is neither that nor a duration.
func ParseLongTransaction(setting string) (time.Duration, bool) {
	d, err := config.ParseDuration(setting)
	return d, setting == "off" || err == nil && d > 0
}

func longTransaction(setting string) time.Duration {
	if d, ok := ParseLongTransaction(setting); ok {
		return d
	}
	return defaultLongTransaction
}
