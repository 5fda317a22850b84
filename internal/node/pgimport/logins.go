//go:build linux

package pgimport

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/logincheck"
)

// listLogins returns those of the carried roles that can log in to the source's database.
func listLogins(ctx context.Context, source *pgx.Conn, roles []role) ([]string, error) {
	names, err := column[string](ctx, source, `SELECT rolname::text FROM pg_roles
		WHERE rolcanlogin AND (rolconnlimit <> 0 OR rolsuper) AND has_database_privilege(oid, current_database(), 'CONNECT') ORDER BY 1`)
	return slices.DeleteFunc(names, func(name string) bool {
		return !slices.ContainsFunc(roles, func(r role) bool { return r.Name == name && r.Login })
	}), err
}

// tryLogins starts a session with the settings of each role that can log in to the source.
func tryLogins(ctx context.Context, p pair, target server, database string) (obstacles []Obstacle, err error) {
	source := p.source
	c, _, err := readCarriedRoles(ctx, source)
	if err != nil {
		return nil, err
	}
	names, err := listLogins(ctx, source, c.roles)
	if err != nil {
		return nil, err
	}
	if obstacles, err = findExpired(ctx, p, names); err != nil {
		return nil, err
	}
	var logins []logincheck.Login
	for _, name := range names {
		logins = append(logins, logincheck.Login{Role: name, Database: database})
	}
	config, err := target.config(database) // the settings are stored in its encoding
	if err != nil {
		return nil, err
	}
	config.RuntimeParams["client_encoding"] = "UTF8"
	failures, err := logincheck.Check(ctx, config, logins)
	// The database is closed until the cutover.
	failures = slices.DeleteFunc(failures, func(f logincheck.Failure) bool { return f.Kind == logincheck.Limit && f.ForDatabase })
	for _, f := range logincheck.Distinct(failures) {
		problem, where := f.Problem(), " in this cluster"
		if f.Setting != "" && f.SQL() != "" {
			f.Database, where = source.Config().Database, " on the source, or wherever it is set"
		}
		obstacles = append(obstacles, Obstacle{Problem: problem, Fix: f.Fix() + where})
	}
	return obstacles, err
}

// preparer keeps the target's roles and settings equal to the source's. It is safe for concurrent use.
type preparer struct {
	session *session

	mu      sync.Mutex // held while roles and settings are copied, and while the target opens
	applied []string   // the statements that last copied the settings
}

// newPreparer returns the one preparer of a session.
func newPreparer(s *session) *preparer { return &preparer{session: s} }

// exclude runs work while no call of prepare runs.
func (pr *preparer) exclude(work func() error) error {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	return work()
}

// prepare copies the roles, the rights on the database and the settings, if they have changed.
func (pr *preparer) prepare(ctx context.Context, p pair) error {
	s := pr.session
	pr.mu.Lock()
	defer pr.mu.Unlock()
	st := s.store.state()
	if st.Phase.Opened() { // an observation came too late
		return nil
	}
	if err := syncRoles(ctx, s, p); err != nil {
		return err
	}
	if err := syncDatabaseRights(ctx, p, st.Database); err != nil {
		return err
	}
	plan, err := planSettings(ctx, p, s.host.local(), st.Database)
	if err != nil || slices.Equal(plan.statements, pr.applied) {
		return err
	}
	if err := plan.apply(ctx, p.target); err != nil {
		return err
	}
	pr.applied = plan.statements
	return nil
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
