//go:build linux

package pgimport

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/jackc/pgx/v5"
)

// role is a role as its server describes it.
type role struct {
	Name       string
	Attributes string // for CREATE ROLE
	Login      bool
	Super      bool
	WasSuper   bool     // on its own server, whatever carry makes of it
	Bootstrap  bool     // initdb created it
	Held       bool     // the session's role is a member
	Named      bool     // by an object, a grant or a policy of this database
	Password   string   // the stored hash; empty if there is none or it is unreadable
	Comment    string   // a literal, or NULL
	Settings   []string // name=value
	MemberOf   []membership

	encoded []string // settings that only make sense in the encoding of the imported database
}

// rolesSQL leaves out the predefined roles and holdfast's own.
func rolesSQL(catalog, password string) string {
	return `SELECT rolname AS name, rolcanlogin AS login, rolsuper AS super, rolsuper AS wassuper, r.oid = 10 AS bootstrap, ` + password + ` AS password, pg_has_role(r.oid, 'MEMBER') AS held,
	rolname = '` + importRole + `' AND EXISTS (SELECT FROM pg_shdepend, pg_database d WHERE refobjid = r.oid AND datname = current_database()
		AND (dbid = d.oid AND classid <> 'pg_publication'::regclass OR classid = d.tableoid AND objid = d.oid)) AS named,
	concat_ws(' ', CASE WHEN rolsuper THEN '' ELSE 'NO' END || 'SUPERUSER', CASE WHEN rolinherit THEN '' ELSE 'NO' END || 'INHERIT',
		CASE WHEN rolcreaterole THEN '' ELSE 'NO' END || 'CREATEROLE', CASE WHEN rolcreatedb THEN '' ELSE 'NO' END || 'CREATEDB',
		CASE WHEN rolcanlogin THEN '' ELSE 'NO' END || 'LOGIN', CASE WHEN rolreplication THEN '' ELSE 'NO' END || 'REPLICATION',
		CASE WHEN rolbypassrls THEN '' ELSE 'NO' END || 'BYPASSRLS', 'CONNECTION LIMIT', rolconnlimit,
		'VALID UNTIL', quote_literal(coalesce(rolvaliduntil, 'infinity'))) AS attributes,
	quote_nullable(shobj_description(r.oid, 'pg_authid')) AS comment,
	ARRAY(SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setrole = r.oid AND setdatabase = 0) AS settings,
	ARRAY(SELECT json_build_object('role', pg_get_userbyid(roleid), 'admin', admin_option,
			'options', 'INHERIT ' || (to_json(m) ->> 'inherit_option') || ', SET ' || (to_json(m) ->> 'set_option'),
			'grantor', (SELECT g.rolname FROM pg_roles g WHERE g.oid = grantor AND g.oid <> 10))
		FROM pg_auth_members m WHERE member = r.oid ORDER BY pg_get_userbyid(roleid), grantor) AS memberof
FROM ` + catalog + ` r WHERE rolname !~ '^(pg_|holdfast$|holdfast_(replication|rewind|rescue)$)' ORDER BY rolname`
}

// readRoles also reports whether the passwords were readable.
func readRoles(ctx context.Context, c *pgx.Conn) (roles []role, passwords bool, err error) {
	if passwords, err = value[bool](ctx, c, "SELECT has_table_privilege('pg_authid', 'SELECT')"); err != nil {
		return nil, false, err
	}
	sql := rolesSQL("pg_roles", "''")
	if passwords {
		sql = rolesSQL("pg_authid", "rolpassword")
	}
	roles, err = records[role](ctx, c, sql)
	return roles, passwords, err
}

// usablePassword excludes MD5 hashes, which the cluster's default client rules reject.
func (r role) usablePassword() bool { return strings.HasPrefix(r.Password, "SCRAM-SHA-256$") }

// planRoles returns the statements that give the target the source's roles, and the roles that they
// create. Roles that the cluster had before only join new ones.
func planRoles(s roleSets, known settingNames) (statements, created []string) {
	later := s.planMemberships() // these may name any role
	for _, want := range s.source {
		have, exists := s.onTarget[want.Name]
		if !s.ours(want.Name) {
			continue
		}
		name := ident(want.Name)
		if !exists {
			statements, created, have.Comment = append(statements, "CREATE ROLE "+name), append(created, want.Name), "NULL"
		}
		if want.Attributes != have.Attributes {
			statements = append(statements, "ALTER ROLE "+name+" "+want.Attributes)
		}
		// Keep a password that the user has set in place of an MD5 hash.
		if want.Password != "" && want.Password != have.Password && (want.usablePassword() || !have.usablePassword()) {
			statements = append(statements, "ALTER ROLE "+name+" PASSWORD "+literal(want.Password))
		}
		if want.Comment != have.Comment {
			statements = append(statements, "COMMENT ON ROLE "+name+" IS "+want.Comment)
		}
		if settings := known.filter(want.Settings); !slices.Equal(settings, have.Settings) {
			later = append(append(later, "ALTER ROLE "+name+" RESET ALL"), settingStatements("ALTER ROLE "+name, settings)...)
		}
	}
	for _, have := range s.target { // dropped on the source; it may own something here by now
		if s.ours(have.Name) && !s.inSource(have.Name) && have.Login {
			statements = append(statements, "ALTER ROLE "+ident(have.Name)+" NOLOGIN")
		}
	}
	return append(statements, later...), created
}

// readCarriedRoles returns the source's roles as the target gets them.
func readCarriedRoles(ctx context.Context, source *pgx.Conn) (c carried, passwords bool, err error) {
	roles, passwords, err := readRoles(ctx, source)
	if err != nil {
		return c, false, fmt.Errorf("read the source's roles: %w", err)
	}
	facts, err := record[struct {
		Self      string
		Delegates []string
	}](ctx, source, "SELECT session_user AS self, ARRAY("+delegatesSQL+") AS delegates")
	c = carry(roles, facts.Self, facts.Delegates)
	if source.PgConn().ParameterStatus("server_encoding") != "UTF8" {
		for i := range c.roles {
			c.roles[i].confineEncoded()
		}
	}
	return c, passwords, err
}

// confineEncoded sets aside the settings that are not ASCII. Postgres stores a role's settings as
// bytes, which each database reads in its own encoding.
func (r *role) confineEncoded() {
	all := r.Settings
	r.Settings = nil
	for _, setting := range all {
		if strings.ContainsFunc(setting, func(c rune) bool { return c > unicode.MaxASCII }) {
			r.encoded = append(r.encoded, setting)
		} else {
			r.Settings = append(r.Settings, setting)
		}
	}
}

// roleStatements is planRoles for a server.
func roleStatements(ctx context.Context, target *pgx.Conn, want []role, owned []string) (statements, created []string, err error) {
	sets, err := readRoleSets(ctx, target, want, owned)
	if err != nil {
		return nil, nil, err
	}
	known, err := readSettingNames(ctx, target)
	statements, created = planRoles(sets, known)
	return statements, created, err
}

// dropRoles undoes syncRoles. It returns the roles that something else in the cluster has come to
// depend on, which stay without a login and memberships.
func dropRoles(ctx context.Context, admin *pgx.Conn, owned []string) (kept []string, err error) {
	statements, _, err := roleStatements(ctx, admin, nil, owned)
	if err != nil {
		return nil, err
	}
	if err = execAll(ctx, admin, strings.Join(statements, ";\n")); err != nil {
		return nil, err
	}
	for _, name := range owned {
		if err := execAll(ctx, admin, "DROP ROLE IF EXISTS "+ident(name)); refusedByServer(err) && !admin.IsClosed() {
			kept = append(kept, name)
		} else if err != nil {
			return nil, err
		}
	}
	return kept, nil
}

// rolesWithoutPassword returns those of the given roles that cannot log in with a password yet.
func rolesWithoutPassword(ctx context.Context, target *pgx.Conn, names []string) ([]string, error) {
	return column[string](ctx, target, `SELECT rolname::text FROM pg_authid WHERE rolname = ANY ($1::text[]) AND rolcanlogin
		AND coalesce(rolpassword, '') NOT LIKE 'SCRAM-SHA-256$%' ORDER BY 1`, names)
}
