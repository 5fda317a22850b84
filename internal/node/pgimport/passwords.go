//go:build linux

package pgimport

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

// A role that exists in the cluster keeps its password, because other databases may depend on it.
// Two SCRAM hashes of one password differ, so only the user knows whether the application has that
// password. The user says so by setting it, or another, during the import. That changes its salt.

// salt returns the part of a SCRAM hash that is no secret.
func (r role) salt() string {
	salt, _, _ := strings.Cut(strings.TrimPrefix(r.Password, "SCRAM-SHA-256$"), "$")
	return salt
}

// keptSalts returns the salts of the cluster's roles that have a namesake on the source.
func (s roleSets) keptSalts() map[string]string {
	salts := map[string]string{}
	for _, have := range s.target {
		if s.inSource(have.Name) && have.usablePassword() {
			salts[have.Name] = have.salt()
		}
	}
	return salts
}

// doubtfulPasswords returns the cluster's own roles whose password is not known to be the one with
// which they log in to the source. readable says whether the source's hashes are.
func (s roleSets) doubtfulPasswords(spec Spec, readable bool) (names []string) {
	for _, want := range s.source {
		have := s.onTarget[want.Name]
		usesPassword := want.Login && (want.Password != "" || !readable)
		if s.ours(want.Name) || !usesPassword || have.Password == want.Password || !have.usablePassword() && want.Password == "" {
			continue
		}
		if want.Name == spec.Source.Params["user"] && spec.Source.Password != "" && have.usablePassword() {
			if given, _ := postgres.SCRAMVerifier(spec.Source.Password, have.Password); given == have.Password { // an error leaves the doubt
				continue
			}
		}
		names = append(names, want.Name)
	}
	return names
}

// judgePasswords refuses the doubtful passwords that the user has not set since the start.
func judgePasswords(r *Report, s roleSets, st state, readable bool) {
	for _, name := range s.doubtfulPasswords(st.Spec, readable) {
		if have := s.onTarget[name]; !have.usablePassword() || have.salt() == st.KeptSalts[name] {
			r.refuse("role "+name+" existed in this cluster, and may not have the password that it has on the source",
				`on the primary, run \password `+pretty(ident(name))+" in psql, and enter the password that the application will use; it applies to all databases here. "+
					"If the Helm chart has a Secret for this role, put the same password there, or a failover resets it")
		}
	}
}

// findExpired returns an obstacle for each of the roles whose password has expired only on the target.
func findExpired(ctx context.Context, p pair, names []string) (obstacles []Obstacle, _ error) {
	const expiredSQL = `SELECT rolname::text FROM pg_roles WHERE rolname = ANY ($1::text[]) AND rolvaliduntil < now() ORDER BY 1`
	there, err := column[string](ctx, p.source, expiredSQL, names)
	if err != nil {
		return nil, fmt.Errorf("find the source's expired passwords: %w", err)
	}
	here, err := column[string](ctx, p.target, expiredSQL, names)
	if err != nil {
		return nil, fmt.Errorf("find this cluster's expired passwords: %w", err)
	}
	for _, name := range here {
		if !slices.Contains(there, name) {
			obstacles = append(obstacles, Obstacle{Problem: "the password of role " + name + " has expired in this cluster",
				Fix: "ALTER ROLE " + ident(name) + " VALID UNTIL 'infinity'; in this cluster"})
		}
	}
	return obstacles, nil
}
