package roles

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres"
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

// A role that exists in the cluster keeps its password, because other databases may depend on it.
// Two SCRAM hashes of one password differ, so only the user knows whether the application has that
// password. The user says so by setting it, or another, during the import. That changes its salt.

// salt returns the part of a SCRAM hash that is no secret.
func (r Role) salt() string {
	salt, _, _ := strings.Cut(strings.TrimPrefix(r.Password, "SCRAM-SHA-256$"), "$")
	return salt
}

// KeptSalts returns the salts of the cluster's roles that have a namesake on the source.
func (s Sets) KeptSalts() map[string]string {
	salts := map[string]string{}
	for _, have := range s.target {
		if s.inSource(have.Name) && have.UsablePassword() {
			salts[have.Name] = have.salt()
		}
	}
	return salts
}

// UnverifiedPasswords returns the cluster's own roles whose password is not known to be the one with
// which they log in to the source. readable says whether the source's hashes are.
func (s Sets) UnverifiedPasswords(spec state.Spec, readable bool) (names []string) {
	for _, want := range s.source {
		have := s.onTarget[want.Name]
		existingLogin := !s.isImported(want.Name) && want.UsesPassword(readable)
		nothingToVerify := have.Password == want.Password || !have.UsablePassword() && want.Password == ""
		if !existingLogin || nothingToVerify {
			continue
		}
		if isGiven := want.Name == spec.Source.Params["user"] && spec.Source.Password != ""; isGiven && have.UsablePassword() {
			if given, _ := postgres.SCRAMVerifier(spec.Source.Password, have.Password); given == have.Password { // after an error it stays unverified
				continue
			}
		}
		names = append(names, want.Name)
	}
	return names
}

// JudgePasswords refuses the unverified passwords that the user has not set since the start.
func JudgePasswords(r *report.Report, s Sets, st state.State, readable bool) {
	for _, name := range s.UnverifiedPasswords(st.Spec, readable) {
		if have := s.onTarget[name]; !have.UsablePassword() || have.salt() == st.KeptSalts[name] {
			r.AddObstacle("role "+name+" existed in this cluster, and may not have the password that it has on the source",
				`on the primary, run \password `+pgsql.Pretty(pgsql.Ident(name))+
					" in psql, and enter the password that the application will use; it applies to all databases here. "+
					"If the Helm chart has a Secret for this role, put the same password there, or a failover resets it")
		}
	}
}

// findExpired returns an obstacle for each of the roles whose password has expired only on the target.
func findExpired(ctx context.Context, p connect.Pair, names []string) (obstacles []report.Obstacle, _ error) {
	const expiredSQL = `SELECT rolname::text FROM pg_roles WHERE rolname = ANY ($1::text[]) AND rolvaliduntil < now() ORDER BY 1`
	there, err := pgsql.Column[string](ctx, p.Source, expiredSQL, names)
	if err != nil {
		return nil, fmt.Errorf("find the source's expired passwords: %w", err)
	}
	here, err := pgsql.Column[string](ctx, p.Target, expiredSQL, names)
	if err != nil {
		return nil, fmt.Errorf("find this cluster's expired passwords: %w", err)
	}
	for _, name := range here {
		if !slices.Contains(there, name) {
			obstacles = append(obstacles, report.Obstacle{Problem: "the password of role " + name + " has expired in this cluster",
				Fix: "ALTER ROLE " + pgsql.Ident(name) + " VALID UNTIL 'infinity'; in this cluster"})
		}
	}
	return obstacles, nil
}
