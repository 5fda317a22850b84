package reserve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/diskguard"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

const (
	// removeAfter keeps the triggers while the level may still swing, and spares a new primary.
	removeAfter = 15 * time.Second
	// batchSize is the number of tables in one transaction. It is below the default of max_locks_per_transaction.
	batchSize        = 50
	lockNotAvailable = "55P03"
)

// functionSQL lets through what a DELETE or a DROP sets off, such as a cascade or an audit trigger. An event
// trigger does not count in the depth, so only the call stack shows it. The function splits the
// setting's name, because the pool takes a name in a function for session state, and carries its value along.
var functionSQL = `CREATE FUNCTION pg_catalog.` + diskguard.Function + `() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
	stack pg_catalog.text;
BEGIN
	IF pg_catalog.current_setting('` + strings.Replace(pgconf.RefuseSetting, ".", "' || '.", 1) + `', true) = 'on' AND pg_catalog.pg_trigger_depth() = 1 THEN
		GET DIAGNOSTICS stack = PG_CONTEXT;
		IF EXISTS (SELECT FROM pg_catalog.pg_event_trigger JOIN pg_catalog.pg_proc p ON p.oid = evtfoid
			WHERE pg_catalog.strpos(stack, pg_catalog.quote_ident(proname) || '()') > 0) THEN
			RETURN NEW;
		END IF;
		RAISE disk_full USING MESSAGE = pg_catalog.format('cannot write to %I: the database''s disk is nearly full', TG_TABLE_NAME),
			DETAIL = 'SELECT, DELETE, TRUNCATE and DROP still work. Writes resume once there is space.',
			HINT = 'Run "holdfast status" on a database host. It names what takes the space, and how to free it.';
	END IF;
	RETURN NEW;
END $$`

// ownPrivilegesSQL undoes the users' default privileges. pg_dump writes the privileges of a function in
// pg_catalog unless they are NULL, although it does not write the function. No REVOKE makes them NULL.
const ownPrivilegesSQL = `UPDATE pg_proc SET proacl = NULL WHERE oid = ` + diskguard.FunctionOID + ` AND proacl IS NOT NULL;
	DELETE FROM pg_shdepend WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
		AND classid = 'pg_proc'::regclass AND objid = ` + diskguard.FunctionOID + ` AND deptype = 'a'`

// unguardedSQL lists the tables without the trigger, the busiest first. A subscription fires only row
// triggers, and for a partitioned table only those of its leaves. NOT IN is hashed, whereas NOT EXISTS can
// become a quadratic loop under statistics from before the triggers.
const unguardedSQL = `WITH RECURSIVE subscribed (oid) AS (SELECT srrelid FROM pg_subscription_rel
		UNION SELECT inhrelid FROM pg_inherits JOIN subscribed s ON s.oid = inhparent)
	SELECT c.oid, c.oid::regclass::text, CASE WHEN relkind = 'r' AND c.oid IN (TABLE subscribed) THEN 'ROW' ELSE 'STATEMENT' END
	FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
	WHERE (relkind IN ('r', 'p') OR relkind = 'v' AND relhastriggers) AND nspname !~ '^(pg_|holdfast_import$|information_schema$)'
		AND c.oid NOT IN (SELECT tgrelid FROM pg_trigger WHERE tgname = 'holdfast_disk_full')
	ORDER BY c.oid IN (SELECT relation FROM pg_locks WHERE mode = 'RowExclusiveLock' AND relation IS NOT NULL) DESC,
		pg_stat_get_tuples_inserted(c.oid) + pg_stat_get_tuples_updated(c.oid) DESC`

// guardSQL returns one transaction. It marks the triggers as internal, which keeps them out of dumps.
func guardSQL(tables ...table) string {
	var create, oids []string
	for _, t := range tables {
		create = append(create, "CREATE TRIGGER holdfast_disk_full BEFORE INSERT OR UPDATE ON "+t.Name+" FOR EACH "+t.Each+" EXECUTE FUNCTION pg_catalog."+diskguard.Function+"();")
		oids = append(oids, fmt.Sprint(t.OID))
	}
	return strings.Join(create, "") + "UPDATE pg_trigger SET tgisinternal = true, tgenabled = 'A' WHERE tgname = 'holdfast_disk_full' AND tgrelid IN (" + strings.Join(oids, ", ") + ")"
}

// endWritersSQL counts a table's writers, and ends those that neither have just begun nor only wait for a standby.
const endWritersSQL = `SELECT count(*), count(*) FILTER (WHERE CASE WHEN xact_start < now() - interval '0.3 s' AND wait_event IS DISTINCT FROM 'SyncRep' THEN pg_terminate_backend(pid) END)
	FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE relation = $1 AND mode = 'RowExclusiveLock' AND granted AND datname = current_database()`

// refuser puts a trigger on each table while the primary refuses writes, and removes it afterwards.
// Whether the triggers refuse depends on pgconf.RefuseSetting alone.
type refuser struct {
	*Keeper
	clean     bool // no database has the triggers
	quietAt   time.Time
	removedAt map[string]time.Time // by database: no trigger was removed later
}

func newRefuser(k *Keeper) *refuser { return &refuser{Keeper: k, removedAt: map[string]time.Time{}} }

func (r *refuser) round(ctx context.Context, s state) time.Duration {
	began := time.Now()
	var err error
	switch _, primary := r.server(); {
	case !primary:
		r.clean, r.quietAt = false, began
		if s.refuses() {
			return nearInterval
		}
	case s.refuses():
		r.clean = false
		err = r.guardAll(ctx)
		r.quietAt = time.Now()
	case !r.clean && time.Since(r.quietAt) > removeAfter:
		err = r.unguardAll(ctx)
		r.clean, r.quietAt = err == nil, time.Now()
	}
	if err != nil {
		r.Log.Debug("cannot change the triggers for a nearly full disk", "error", err)
		return idleInterval
	}
	return min(max(idleInterval, 10*time.Since(began)), time.Minute)
}

func (r *refuser) guardAll(ctx context.Context) error {
	marked, err := r.isMarked(ctx)
	if err == nil && !marked {
		err = r.sessions.Exec(ctx, "COMMENT ON ROLE "+pgname.RoleAgent+" IS '"+diskguard.Marker+"'")
	}
	if err != nil {
		return fmt.Errorf("mark the cluster: %w", err)
	}
	return r.eachDatabase(ctx, false, r.guard)
}

func (r *refuser) unguardAll(ctx context.Context) error {
	if marked, err := r.isMarked(ctx); err != nil || !marked {
		return err
	}
	if err := r.eachDatabase(ctx, true, r.unguard); err != nil {
		return err
	}
	clear(r.removedAt)
	return r.sessions.Exec(ctx, "COMMENT ON ROLE "+pgname.RoleAgent+" IS NULL")
}

func (r *refuser) isMarked(ctx context.Context) (marked bool, err error) {
	err = r.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_shdescription WHERE description = $1)", diskguard.Marker).Scan(&marked)
	})
	return marked, err
}

// eachDatabase visits those with writing sessions first, and goes on after an error.
func (r *refuser) eachDatabase(ctx context.Context, templates bool, visit func(context.Context, *pgx.Conn) error) error {
	var names []string
	var server *pgx.ConnConfig
	err := r.sessions.WithNew(ctx, func(c *pgx.Conn) (err error) {
		rows, _ := c.Query(ctx, `SELECT datname::text FROM pg_database d WHERE datallowconn AND datconnlimit <> -2 AND ($1 OR NOT datistemplate)
			ORDER BY (SELECT count(backend_xid) * 1000 + count(*) FROM pg_stat_activity WHERE datid = d.oid AND application_name <> $2) DESC`, templates, pgname.AgentApplication)
		server = c.Config()
		names, err = pgx.CollectRows(rows, pgx.RowTo[string])
		return err
	})
	for _, name := range names {
		// The short deadlock_timeout cancels an autovacuum that holds a table.
		c, failed := pgsession.OpenIn(ctx, server, name, "application_name", pgname.InspectApplication,
			"lock_timeout", "100ms", "deadlock_timeout", "20ms", "synchronous_commit", "off")
		if failed == nil {
			failed = visit(ctx, c)
			session.Close(c)
		}
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("database %s: %w", name, failed))
		}
	}
	return err
}

type table struct {
	OID        uint32
	Name, Each string
}

func (r *refuser) guard(ctx context.Context, c *pgx.Conn) error {
	rows, _ := c.Query(ctx, unguardedSQL)
	tables, err := pgx.CollectRows(rows, pgx.RowToStructByPos[table])
	if err != nil || len(tables) == 0 {
		return err
	}
	const duplicateFunction = "42723"
	if _, err := c.Exec(ctx, functionSQL+"; "+ownPrivilegesSQL); err != nil && pgsession.SQLState(err) != duplicateFunction {
		return fmt.Errorf("create the trigger function: %w", err)
	}
	var first error
	for batch := range slices.Chunk(tables, batchSize) {
		if s, _ := r.state(); !s.refuses() {
			break
		}
		if _, err := c.Exec(ctx, "SET LOCAL lock_timeout = '1ms'; "+guardSQL(batch...)); err == nil {
			continue
		}
		for _, t := range batch { // one of them is in use
			if err := r.guardTable(ctx, c, t); err != nil && first == nil {
				first = fmt.Errorf("table %s: %w", t.Name, err)
			}
		}
	}
	return first
}

// guardTable ends the transactions that have written to t and do not finish at once.
func (r *refuser) guardTable(ctx context.Context, c *pgx.Conn, t table) error {
	statements := guardSQL(t)
	_, err := c.Exec(ctx, statements)
	for try := 0; try < 5 && pgsession.SQLState(err) == lockNotAvailable; try++ {
		var writers, ended int
		if failed := c.QueryRow(ctx, endWritersSQL, t.OID).Scan(&writers, &ended); failed != nil || writers == 0 {
			return errors.Join(err, failed)
		}
		if ended > 0 {
			r.Log.Warn("ended transactions that write to a nearly full disk", "table", t.Name, "sessions", ended)
		}
		_, err = c.Exec(ctx, statements)
	}
	return err
}

// guardedSQL lists the tables with the trigger, and for each a statement that keeps DDL away from it,
// but no reader or writer. LOCK on a view would need its owner's right to lock the tables behind it.
const guardedSQL = `SELECT c.oid, format(CASE relkind WHEN 'v' THEN 'COMMENT ON TRIGGER %2$I ON %1$s IS NULL'
		ELSE 'LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE' END, c.oid::regclass, tgname)
	FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid WHERE tgfoid = ` + diskguard.FunctionOID

// olderWritersSQL finds transactions that may still call the function for a trigger that was removed $1 seconds ago.
const olderWritersSQL = `SELECT EXISTS (SELECT FROM pg_locks JOIN pg_stat_activity USING (pid)
	WHERE mode = 'RowExclusiveLock' AND datname = current_database() AND xact_start < clock_timestamp() - make_interval(secs => $1)) AND ` + diskguard.FunctionOID + ` IS NOT NULL`

// unguard ends no session, and waits for no reader or writer. It leaves a table under DDL for a later round.
func (r *refuser) unguard(ctx context.Context, c *pgx.Conn) error {
	type guarded struct {
		OID  uint32
		Lock string
	}
	rows, _ := c.Query(ctx, guardedSQL)
	tables, err := pgx.CollectRows(rows, pgx.RowToStructByPos[guarded])
	if err != nil {
		return fmt.Errorf("list the triggers: %w", err)
	}
	var first error
	for _, t := range tables {
		if s, _ := r.state(); s.refuses() {
			return errors.New("the disk is nearly full again")
		}
		_, err := c.Exec(ctx, t.Lock+"; "+diskguard.RemoveSQL(fmt.Sprint("tgrelid = ", t.OID)))
		first = cmp.Or(first, err)
	}
	database := c.Config().Database
	if len(tables) > 0 || r.removedAt[database].IsZero() { // an earlier process may have removed them
		r.removedAt[database] = time.Now()
	}
	if first != nil {
		return fmt.Errorf("remove a trigger: %w", first)
	}
	var inUse bool
	if err := c.QueryRow(ctx, olderWritersSQL, time.Since(r.removedAt[database]).Seconds()).Scan(&inUse); err != nil {
		return fmt.Errorf("look for open transactions: %w", err)
	}
	if inUse {
		return errors.New("an open transaction may still call the trigger function")
	}
	_, err = c.Exec(ctx, diskguard.DropFunctionSQL)
	return err
}
