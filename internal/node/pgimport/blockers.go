//go:build linux

package pgimport

import (
	"context"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// findBlockers returns the reasons for which a cutover would be refused now.
func (sw *switcher) findBlockers(ctx context.Context, p pair) ([]string, error) {
	blockers, err := findWriters(ctx, p.source)
	if err != nil {
		return nil, err
	}
	if err := sw.proveLogins(ctx, p); isRefusal(err) {
		blockers = append(blockers, err.Error())
	} else if err != nil {
		return nil, err
	}
	differences, err := compareSchemas(ctx, p, sw.store.state())
	if len(differences) > 0 {
		blockers = append(blockers, schemaBlocker(differences))
	}
	return blockers, err
}

// checkBlockers gives monitoring tools that connect as a superuser a moment to leave.
func (sw *switcher) checkBlockers(ctx context.Context, p pair) error {
	return wait.Retry(ctx, time.Second, 300*time.Millisecond, func() error {
		blockers, err := sw.findBlockers(ctx, p)
		if err == nil && len(blockers) > 0 {
			err = refuse("%s", strings.Join(blockers, "; "))
		}
		return err
	})
}

// Lists that the cutover checks again. A superuser's import ignores its own sessions.
const (
	otherClientsSQL = `pg_stat_activity a JOIN pg_roles r ON r.oid = a.usesysid WHERE a.datname = current_database()
		AND NOT (a.usename = session_user AND a.application_name = current_setting('application_name'))
		AND a.pid NOT IN (SELECT active_pid FROM pg_replication_slots JOIN pg_stat_replication w ON w.pid = active_pid)`
	// harmlessSQL is true for a provider's session, pg_cron's scheduler and the sessions that the user
	// allows, unless they are writing.
	harmlessSQL = `(rolsuper AND backend_xid IS NULL AND (rolname ~ '` + providerRoles + `' OR application_name = 'pg_cron scheduler'
		OR rolname = ANY (coalesce(current_setting('` + allowedSetting + `', true), '{}')::name[])))`
	allowedSetting       = "holdfast.allowed_superusers"
	superuserSessionsSQL = `ARRAY(SELECT format('%s (PID %s%s)', rolname, pid, ', ' || nullif(application_name, ''))
		FROM ` + otherClientsSQL + ` AND rolsuper AND NOT ` + harmlessSQL + ` ORDER BY pid)`
	preparedSQL      = `ARRAY(SELECT quote_literal(gid) FROM pg_prepared_xacts WHERE database = current_database() ORDER BY 1)`
	subscriptionsSQL = `SELECT quote_ident(subname) FROM pg_subscription WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())`
)

// writers are what can change the source although it is closed to clients.
type writers struct{ SuperuserSessions, Prepared, Subscriptions []string }

func findWriters(ctx context.Context, source *pgx.Conn) ([]string, error) {
	w, err := record[writers](ctx, source, "SELECT "+superuserSessionsSQL+" AS superusersessions, "+preparedSQL+" AS prepared, ARRAY("+
		subscriptionsSQL+" AND subenabled) AS subscriptions")
	var blockers []string
	if len(w.SuperuserSessions) > 0 {
		blockers = append(blockers, "a cutover cannot stop superusers: end the source's sessions of "+shortList(w.SuperuserSessions)+
			", or, if they only monitor, run `holdfast import cutover --allow-superuser ROLE`")
	}
	if len(w.Prepared) > 0 {
		blockers = append(blockers, "prepared transactions could commit after the cutover: finish "+shortList(w.Prepared)+" on the source")
	}
	if len(w.Subscriptions) > 0 {
		blockers = append(blockers, "subscriptions would keep writing to the source: disable "+shortList(w.Subscriptions))
	}
	return blockers, err
}

// proveLogins refuses if a role of the source could not work on the target, or would have other memberships.
func (sw *switcher) proveLogins(ctx context.Context, p pair) error {
	if err := sw.preparer.prepare(ctx, p); err != nil {
		return err
	}
	st := sw.store.state()
	c, readable, err := readCarriedRoles(ctx, p.source)
	if err != nil {
		return err
	}
	sets, err := readRoleSets(ctx, p.target, c.roles, st.Roles)
	if err != nil {
		return err
	}
	var r Report
	judgeMemberships(&r, sets)
	judgePasswords(&r, sets, st, readable)
	obstacles, err := tryLogins(ctx, p, sw.host.local(), st.Database)
	if obstacles = append(r.Obstacles, obstacles...); err != nil || len(obstacles) == 0 {
		return err
	}
	var texts []string
	for _, o := range obstacles {
		texts = append(texts, o.Problem+": "+o.Fix)
	}
	return refuse("%s", strings.Join(texts, "; "))
}
