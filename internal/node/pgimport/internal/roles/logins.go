package roles

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/postgres/logincheck"
)

// ListLogins returns those of the carried roles that can log in to the source's database.
func ListLogins(ctx context.Context, source *pgx.Conn, roles []Role) ([]string, error) {
	names, err := pgsql.Column[string](ctx, source, `SELECT rolname::text FROM pg_roles
		WHERE rolcanlogin AND (rolconnlimit <> 0 OR rolsuper) AND has_database_privilege(oid, current_database(), 'CONNECT') ORDER BY 1`)
	return slices.DeleteFunc(names, func(name string) bool {
		return !slices.ContainsFunc(roles, func(r Role) bool { return r.Name == name && r.Login })
	}), err
}

// TryLogins starts a session with the settings of each role that can log in to the source.
func TryLogins(ctx context.Context, p connect.Pair, target connect.Server, database string) (obstacles []report.Obstacle, err error) {
	source := p.Source
	c, _, err := ReadCarried(ctx, source)
	if err != nil {
		return nil, err
	}
	names, err := ListLogins(ctx, source, c.Roles)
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
	config, err := target.Config(database) // the settings are stored in its encoding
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
		obstacles = append(obstacles, report.Obstacle{Problem: problem, Fix: f.Fix() + where})
	}
	return obstacles, err
}
