package cutover

import (
	"context"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/compare"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// FindBlockers returns the reasons for which a cutover would be refused now.
func (sw *Switch) FindBlockers(ctx context.Context, p connect.Pair) ([]string, error) {
	blockers, err := findWriters(ctx, p.Source)
	if err != nil {
		return nil, err
	}
	if err := sw.proveLogins(ctx, p); report.IsRefusal(err) {
		blockers = append(blockers, err.Error())
	} else if err != nil {
		return nil, err
	}
	differences, err := compare.Schemas(ctx, p, sw.Store.State())
	if len(differences) > 0 {
		blockers = append(blockers, compare.SchemaBlocker(differences))
	}
	return blockers, err
}

// CheckBlockers gives monitoring tools that connect as a superuser a moment to leave.
func (sw *Switch) CheckBlockers(ctx context.Context, p connect.Pair) error {
	return wait.Retry(ctx, time.Second, 300*time.Millisecond, func() error {
		blockers, err := sw.FindBlockers(ctx, p)
		if err == nil && len(blockers) > 0 {
			err = report.Refuse("%s", strings.Join(blockers, "; "))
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
	harmlessSQL = `(rolsuper AND backend_xid IS NULL AND (rolname ~ '` + catalog.ProviderRoles + `' OR application_name = 'pg_cron scheduler'
		OR rolname = ANY (coalesce(current_setting('` + allowedSetting + `', true), '{}')::name[])))`
	allowedSetting       = "holdfast.allowed_superusers"
	SuperuserSessionsSQL = `ARRAY(SELECT format('%s (PID %s%s)', rolname, pid, ', ' || nullif(application_name, ''))
		FROM ` + otherClientsSQL + ` AND rolsuper AND NOT ` + harmlessSQL + ` ORDER BY pid)`
	PreparedSQL      = `ARRAY(SELECT quote_literal(gid) FROM pg_prepared_xacts WHERE database = current_database() ORDER BY 1)`
	SubscriptionsSQL = `SELECT quote_ident(subname) FROM pg_subscription WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())`
)

// writers are what can change the source although it is closed to clients.
type writers struct{ SuperuserSessions, Prepared, Subscriptions []string }

func findWriters(ctx context.Context, source *pgx.Conn) ([]string, error) {
	w, err := pgsql.Record[writers](ctx, source, "SELECT "+SuperuserSessionsSQL+" AS superusersessions, "+PreparedSQL+" AS prepared, ARRAY("+
		SubscriptionsSQL+" AND subenabled) AS subscriptions")
	var blockers []string
	if len(w.SuperuserSessions) > 0 {
		blockers = append(blockers, "a cutover cannot stop superusers: end the source's sessions of "+pgsql.ShortList(w.SuperuserSessions)+
			", or, if they only monitor, run `holdfast import cutover --allow-superuser ROLE`")
	}
	if len(w.Prepared) > 0 {
		blockers = append(blockers, "prepared transactions could commit after the cutover: finish "+pgsql.ShortList(w.Prepared)+" on the source")
	}
	if len(w.Subscriptions) > 0 {
		blockers = append(blockers, "subscriptions would keep writing to the source: disable "+pgsql.ShortList(w.Subscriptions))
	}
	return blockers, err
}

// proveLogins refuses if a role of the source could not work on the target, or would have other memberships.
func (sw *Switch) proveLogins(ctx context.Context, p connect.Pair) error {
	if err := sw.preparer.Prepare(ctx, p); err != nil {
		return err
	}
	st := sw.Store.State()
	st.Source.Password = sw.Source.Password // the stored one is sealed
	c, readable, err := roles.ReadCarried(ctx, p.Source)
	if err != nil {
		return err
	}
	sets, err := roles.ReadSets(ctx, p.Target, c.Roles, st.Roles)
	if err != nil {
		return err
	}
	var r report.Report
	roles.JudgeMemberships(&r, sets)
	roles.JudgePasswords(&r, sets, st, readable)
	obstacles, err := roles.TryLogins(ctx, p, sw.Member.Server(), st.Database)
	obstacles = append(r.Obstacles, obstacles...)
	if err != nil || len(obstacles) == 0 {
		return err
	}
	var texts []string
	for _, o := range obstacles {
		texts = append(texts, o.Problem+": "+o.Fix)
	}
	return report.Refuse("%s", strings.Join(texts, "; "))
}
