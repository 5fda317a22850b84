package databases

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// poolerLoginsSQL gives no verifier for a role that is, or can become, a superuser or a replication
// role. An MD5 hash is left out too, because it is as good as the password.
const poolerLoginsSQL = `WITH RECURSIVE privileged AS (
		SELECT oid FROM pg_authid WHERE rolsuper OR rolreplication
		UNION SELECT member FROM pg_auth_members JOIN privileged ON roleid = privileged.oid)
	SELECT rolname::text, rolcanlogin, CASE WHEN excluded = '' THEN rolpassword ELSE '' END, excluded,
		coalesce((SELECT pg_get_userbyid(role)::text FROM (` + apps.SecondLoginsSQL + `) s WHERE login = pg_authid.oid LIMIT 1), '')
	FROM pg_authid, LATERAL (SELECT CASE
		WHEN oid IN (SELECT oid FROM privileged) THEN 'superusers, replication roles and their members can use only the direct port'
		WHEN rolpassword IS NULL THEN 'the role has no password'
		WHEN rolpassword NOT LIKE 'SCRAM-SHA-256$%' THEN 'its password is stored as MD5; set it again'
		WHEN rolvaliduntil <= now() THEN 'its password has expired'
		ELSE '' END AS excluded) e
	WHERE rolcanlogin OR rolpassword IS NOT NULL`

// PoolerRole is a role as a proxy's pool needs to know it.
type PoolerRole struct {
	Name     string
	CanLogin bool
	Verifier string // SCRAM
	Excluded string // why there is no verifier
	LoginOf  string // the role whose second login this is, if any
}

// PoolerRoles returns the roles that can log in or have a password.
func (db *Databases) PoolerRoles(ctx context.Context) (roles []PoolerRole, err error) {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	err = db.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
		rows, _ := c.Query(ctx, poolerLoginsSQL) // CollectRows reports the error
		roles, err = pgx.CollectRows(rows, pgx.RowToStructByPos[PoolerRole])
		return err
	})
	return roles, err
}

// HasFreeConnection reports whether Postgres would admit another session of an ordinary role.
func (db *Databases) HasFreeConnection(ctx context.Context) (free bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	err = db.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, `SELECT count(*) < current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
			- coalesce(current_setting('reserved_connections', true)::int, 0) FROM pg_stat_activity WHERE backend_type = 'client backend'`).Scan(&free)
	})
	return free, err
}

// LongTransactions returns the client's host and port for up to 500 transactions that are older than 2 s.
// A session that keeps fetching from a cursor WITH HOLD counts too.
func (db *Databases) LongTransactions(ctx context.Context) (addresses []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	err = db.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
		rows, _ := c.Query(ctx, `SELECT format(CASE family(client_addr) WHEN 6 THEN '[%s]:%s' ELSE '%s:%s' END, host(client_addr), client_port)
			FROM pg_stat_activity WHERE client_addr IS NOT NULL AND (xact_start < now() - interval '2 s' OR query ~* '^\s*FETCH\s' AND state_change > now() - interval '10 s')
			ORDER BY xact_start LIMIT 500`)
		addresses, err = pgx.CollectRows(rows, pgx.RowTo[string])
		return err
	})
	return addresses, err
}

// HasRunningJob reports whether a client is in a dump, an index build, or a statement or transaction that is older
// than 5 s. A script of short statements counts if one of PostgreSQL's own programs runs it.
func (db *Databases) HasRunningJob(ctx context.Context) (running bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	err = db.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'client backend' AND application_name !~ '^holdfast'
			AND (xact_start < now() - interval '5 s' OR state = 'active' AND query_start < now() - interval '5 s'
				OR application_name IN ('pg_dump', 'pg_dumpall', 'pg_restore', 'vacuumdb', 'reindexdb', 'clusterdb')
				OR application_name = 'psql' AND backend_start < now() - interval '5 s' AND (state = 'active' OR state_change > now() - interval '3 s')
				OR pid IN (SELECT pid FROM pg_stat_progress_create_index)))`).Scan(&running)
	})
	return running, err
}

// Subscriptions names the subscriptions of all databases.
func (db *Databases) Subscriptions(ctx context.Context) (names []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	err = db.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		rows, _ := c.Query(ctx, "SELECT format('%I in %I', subname, datname) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid ORDER BY 1")
		names, err = pgx.CollectRows(rows, pgx.RowTo[string])
		return err
	})
	return names, err
}

// EndSessions terminates a role's sessions over TCP, and waits until they are gone. known reports whether the role exists.
func (db *Databases) EndSessions(ctx context.Context, role string) (ended int, known bool, err error) {
	if slices.Contains([]string{pgname.RoleAgent, pgname.RoleReplication, pgname.RoleRewind, pgname.RoleRescue}, role) {
		return 0, true, fmt.Errorf("the role %s belongs to holdfast", role)
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	var pids []int32
	err = db.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_roles WHERE rolname::text = $1), ARRAY(SELECT pid FROM pg_stat_activity
			WHERE usename::text = $1 AND backend_type = 'client backend' AND client_addr IS NOT NULL)`, role).Scan(&known, &pids)
	})
	for left := len(pids); err == nil && left > 0; {
		err = db.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
			return c.QueryRow(ctx, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE pid = ANY($1) AND usename::text = $2", pids, role).Scan(&left)
		})
		if err == nil && left > 0 && !wait.Sleep(ctx, 20*time.Millisecond) {
			err = fmt.Errorf("%d sessions did not end within 5 s", left)
		}
	}
	return len(pids), known, err
}
