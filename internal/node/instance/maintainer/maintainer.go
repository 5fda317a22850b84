// Package maintainer undoes users' changes to what the cluster needs, and runs the other periodic SQL.
package maintainer

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/catalog"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/replslot"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/usage"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	maintainInterval = time.Second
	maintainTimeout  = time.Minute // CREATE DATABASE may wait for a checkpoint
	evictPeriod      = 5 * time.Second
	sqlAlarmAfter    = 5 * time.Second
	reconnectPause   = 500 * time.Millisecond // after the first commit of a new primary
)

// Maintainer undoes users' changes to what the cluster needs, and looks after slots. It reads
// tables and may block, so it has its own goroutine and session, and no failover waits for it.
type Maintainer struct {
	*pgenv.Env
	config     *pgconf.Config
	observed   *observed.State
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions
	slots      *replslot.Keeper

	busySessions atomic.Pointer[string]

	catalog       catalog.Repairer
	writable      writability
	usage         usage.Watch
	conn          *pgx.Conn
	login         session.Login // of conn
	system        string
	roleOIDs      string    // of the agent's roles
	loadedAt      time.Time // of the configuration that was last checked
	evictUntil    time.Time
	failingSince  time.Time
	wasOverloaded bool
	namedOn       *postmaster.Server // whose sessions busySessions names
}

// New returns a maintainer that has not started.
func New(en *pgenv.Env, config *pgconf.Config, observed *observed.State, pm *postmaster.Postmaster, ss *session.Sessions, keeper *replslot.Keeper) *Maintainer {
	return &Maintainer{Env: en, config: config, observed: observed, postmaster: pm, sessions: ss, slots: keeper,
		catalog:  catalog.Repairer{Log: en.Log},
		writable: writability{board: en.Alarms},
		usage:    usage.Watch{Alarms: en.Alarms, Connect: session.ConnectToInspect}}
}

// Run does a round every second until ctx ends.
func (mt *Maintainer) Run(ctx context.Context) {
	defer mt.disconnect()
	for pulse.Sleep(ctx, maintainInterval) {
		if s := mt.postmaster.Current(); s == nil || !s.Managed {
			mt.disconnect()
			mt.slots.ClearAlarms()
			mt.usage.Stopped()
			mt.report(nil)
			continue
		}
		if wroteAt, _ := mt.observed.LastActivity(); time.Since(wroteAt) < reconnectPause {
			wait.Sleep(ctx, reconnectPause) // leave the CPU to clients that reconnect to a new primary
		}
		err := mt.round(ctx)
		if mt.conn != nil && mt.conn.IsClosed() { // users terminated the session
			err = mt.round(ctx)
		}
		mt.report(err)
	}
}

// report raises an alarm if rounds keep failing. A server that is down or hung is the probe's subject.
func (mt *Maintainer) report(err error) {
	text := ""
	if err != nil {
		mt.Log.Debug("maintenance failed", "error", err)
	}
	switch code := pgsession.SQLState(err); {
	case code == "" || code == session.CannotConnectNow:
		mt.failingSince = time.Time{}
	case mt.failingSince.IsZero():
		mt.failingSince = time.Now()
	case time.Since(mt.failingSince) > sqlAlarmAfter:
		first, _, _ := strings.Cut(err.Error(), "\n")
		text = "Postgres refuses the agent's SQL, so a failover or rebuild may fail: " + first
		if session.LockedOut(err) {
			text += ". If its roles were locked or dropped, run `holdfast restart` on the primary"
		}
	}
	mt.Alarms.Set(alarm.AgentSQL, text)
}

// factsSQL also lists fallback databases. Their names are ASCII, to be valid in every encoding.
const factsSQL = `SELECT NOT pg_is_in_recovery(),
	CASE WHEN pg_is_in_recovery() THEN coalesce((SELECT received_tli FROM pg_stat_wal_receiver WHERE status = 'streaming'), 0)
		ELSE ('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::int END,
	` + postgres.AllowsLogicalSlotsSQL + ` AND current_setting('hot_standby_feedback')::bool, pg_conf_load_time(),
	concat(to_regrole('holdfast')::oid, ' ', to_regrole('holdfast_rescue')::oid),
	ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datname NOT IN ('postgres', 'template1') AND datname ~ '^[ -~]+$' ORDER BY oid LIMIT 3)`

func (mt *Maintainer) round(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, maintainTimeout)
	defer cancel()
	if err := mt.connect(ctx); err != nil {
		return err
	}
	mt.nameBusySessions(ctx)
	f := replslot.ServerFacts{System: mt.system}
	var loadedAt time.Time
	var databases []string
	var roleOIDs string
	if err := mt.conn.QueryRow(ctx, factsSQL).Scan(&f.Primary, &f.Timeline, &f.CanSyncSlots, &loadedAt, &roleOIDs, &databases); err != nil {
		return err
	}
	mt.sessions.Logins.SetDatabases(databases)
	if roleOIDs != mt.roleOIDs {
		mt.roleOIDs, mt.evictUntil = roleOIDs, time.Now().Add(evictPeriod)
	}
	errs := []error{mt.evict(ctx), mt.writable.check(ctx, mt.conn, f.Primary, loadedAt)}
	if f.Primary {
		errs = append(errs, mt.catalog.Repair(ctx, mt.conn))
	}
	errs = append(errs, mt.resetOverrides(ctx, loadedAt), mt.slots.Maintain(ctx, mt.conn, f), mt.usage.Check(ctx, mt.conn, f.Primary))
	if mt.sessions.Logins.Current() != session.DefaultLogin {
		if c, err := mt.sessions.ConnectAs(ctx, session.DefaultLogin); err == nil {
			errs = append(errs, mt.adopt(ctx, c), mt.evict(ctx))
		}
	}
	return errors.Join(errs...)
}

// nameBusySessions keeps the last names when a failover has ended the sessions.
func (mt *Maintainer) nameBusySessions(ctx context.Context) {
	was, is := mt.wasOverloaded, mt.Overloaded()
	mt.wasOverloaded = is
	if !is {
		return
	}
	s := mt.postmaster.Current()
	if text, err := usage.ActiveSessions(ctx, mt.conn, pgname.AgentApplication); err == nil && (text != "" || !was || s == mt.namedOn) {
		mt.namedOn = s
		mt.busySessions.Store(&text)
	}
}

// connect moves the session to the current login. It keeps a live session if no login works,
// since that is then the only way to repair one.
func (mt *Maintainer) connect(ctx context.Context) error {
	if mt.conn != nil && mt.conn.IsClosed() {
		mt.disconnect()
	}
	if mt.conn != nil && mt.login == mt.sessions.Logins.Current() {
		return nil
	}
	c, err := mt.sessions.Connect(ctx)
	if err == nil {
		err = mt.adopt(ctx, c)
	}
	if mt.conn != nil {
		return nil
	}
	return err
}

// adopt makes c the session. It acts as the bootstrap superuser, who cannot be dropped, so it
// keeps its privileges when both of the agent's roles lose theirs.
func (mt *Maintainer) adopt(ctx context.Context, c *pgx.Conn) error {
	err := c.QueryRow(ctx, `SELECT system_identifier::text, (SELECT set_config('role', rolname, false) FROM pg_authid WHERE oid = 10 AND rolsuper)
		FROM pg_control_system()`).Scan(&mt.system, nil)
	if err != nil {
		session.Close(c)
		return err
	}
	mt.disconnect()
	l := session.Login{Role: c.Config().User, Database: c.Config().Database}
	if l != mt.login && (l != session.DefaultLogin || mt.login != session.Login{}) {
		mt.Log.Warn("agent sessions changed their login", "role", l.Role, "database", l.Database)
	}
	mt.conn, mt.login, mt.evictUntil = c, l, time.Now().Add(evictPeriod)
	return nil
}

func (mt *Maintainer) disconnect() {
	if mt.conn != nil {
		session.Close(mt.conn)
		mt.conn = nil
	}
}

// evict ends the cluster's idle sessions under an earlier login, for some rounds after a change.
// They would make DROP DATABASE fail, or CREATE DATABASE if they are in its template. Those
// of a dropped role still answer, but without privileges.
func (mt *Maintainer) evict(ctx context.Context) error {
	if time.Now().After(mt.evictUntil) {
		return nil
	}
	var ended int
	err := mt.conn.QueryRow(ctx, `SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND state = 'idle' AND (application_name = $1 AND usename IS NULL
			OR datname <> current_database() AND (application_name = $1 AND usename IN ($2, $3) OR usename = $4))`, pgname.AgentApplication, pgname.RoleAgent, pgname.RoleRescue, pgname.RoleReplication).Scan(&ended)
	if ended > 0 {
		mt.sessions.Spare.Drop()
	}
	return err
}

// resetOverrides undoes ALTER SYSTEM on managed settings after a reload. Package syncrep repairs
// the SSN itself, because it has to know about the override.
func (mt *Maintainer) resetOverrides(ctx context.Context, loadedAt time.Time) error {
	if loadedAt.Equal(mt.loadedAt) {
		return nil
	}
	rows, _ := mt.conn.Query(ctx, `SELECT lower(name), setting FROM pg_file_settings WHERE sourcefile LIKE '%/postgresql.auto.conf' AND applied`)
	settings, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct{ Name, Value string }])
	if err != nil {
		return err
	}
	for _, s := range settings {
		if s.Name == pgconf.SSNSetting || !mt.config.Conflicts(s.Name, s.Value) {
			continue
		}
		if _, err := mt.conn.Exec(ctx, "ALTER SYSTEM RESET "+pgx.Identifier{s.Name}.Sanitize()); err != nil {
			return fmt.Errorf("reset managed setting %s: %w", s.Name, err)
		}
		mt.Log.Warn("removed managed settings from postgresql.auto.conf", "settings", s.Name)
		mt.postmaster.Reload()
	}
	mt.loadedAt = loadedAt
	return nil
}

// BusySessions names the sessions that were active during the last overload, or returns "".
func (mt *Maintainer) BusySessions() string {
	if text := mt.busySessions.Load(); text != nil {
		return *text
	}
	return ""
}
