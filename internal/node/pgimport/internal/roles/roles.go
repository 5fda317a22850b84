// Package roles decides which of the source's roles, memberships and passwords the cluster gets, and tries their logins.
package roles

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/settings"
)

// Role is a role as its server describes it.
type Role struct {
	Name       string
	Attributes string // for CREATE ROLE
	Login      bool
	Super      bool
	WasSuper   bool     // on its own server, even if carry removes the attribute
	Bootstrap  bool     // initdb created it
	Held       bool     // the session's role is a member
	Named      bool     // by an object, a grant or a policy of this database
	Password   string   // the stored hash; empty if there is none or it is unreadable
	Comment    string   // a literal, or NULL
	Settings   []string // name=value
	MemberOf   []membership

	Encoded []string // settings that only make sense in the encoding of the imported database
}

// rolesSQL leaves out the predefined roles and holdfast's own.
func rolesSQL(catalog, password string) string {
	return `SELECT rolname AS name, rolcanlogin AS login, rolsuper AS super, rolsuper AS wassuper, r.oid = 10 AS bootstrap, ` +
		password + ` AS password, pg_has_role(r.oid, 'MEMBER') AS held,
	rolname = '` + ImportRole + `' AND EXISTS (SELECT FROM pg_shdepend, pg_database d WHERE refobjid = r.oid AND datname = current_database()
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
FROM ` + catalog + ` r WHERE rolname !~ '^(pg_|holdfast$|holdfast_(replication|rewind|rescue|explain)$)' ORDER BY rolname`
}

// Read also reports whether the passwords were readable.
func Read(ctx context.Context, c *pgx.Conn) (roles []Role, passwords bool, err error) {
	if passwords, err = pgsql.Value[bool](ctx, c, "SELECT has_table_privilege('pg_authid', 'SELECT')"); err != nil {
		return nil, false, err
	}
	sql := rolesSQL("pg_roles", "''")
	if passwords {
		sql = rolesSQL("pg_authid", "rolpassword")
	}
	roles, err = pgsql.Records[Role](ctx, c, sql)
	return roles, passwords, err
}

// UsablePassword excludes MD5 hashes, which the cluster's default client rules reject.
func (r Role) UsablePassword() bool { return strings.HasPrefix(r.Password, "SCRAM-SHA-256$") }

// UsesPassword reports whether the role may log in with a password. readable says whether its hash could be read.
func (r Role) UsesPassword(readable bool) bool { return r.Login && (r.Password != "" || !readable) }

// planRoles returns the statements that give the target the source's roles, and the roles that they
// create. Roles that the cluster had before only join new ones.
func planRoles(s Sets, known settings.Names) (statements, created []string) {
	later := s.planMemberships() // these may name any role
	for _, want := range s.source {
		have, exists := s.onTarget[want.Name]
		if !s.isImported(want.Name) {
			continue
		}
		name := pgsql.Ident(want.Name)
		if !exists {
			statements, created, have.Comment = append(statements, "CREATE ROLE "+name), append(created, want.Name), "NULL"
		}
		if want.Attributes != have.Attributes {
			statements = append(statements, "ALTER ROLE "+name+" "+want.Attributes)
		}
		userReplacedMD5 := have.UsablePassword() && !want.UsablePassword()
		if changed := want.Password != "" && want.Password != have.Password; changed && !userReplacedMD5 {
			statements = append(statements, "ALTER ROLE "+name+" PASSWORD "+pgsql.Literal(want.Password))
		}
		if want.Comment != have.Comment {
			statements = append(statements, "COMMENT ON ROLE "+name+" IS "+want.Comment)
		}
		if accepted := known.Filter(want.Settings); !slices.Equal(accepted, have.Settings) {
			later = append(append(later, "ALTER ROLE "+name+" RESET ALL"), settings.Statements("ALTER ROLE "+name, accepted)...)
		}
	}
	for _, have := range s.target {
		if dropped := s.isImported(have.Name) && !s.inSource(have.Name); dropped && have.Login { // it may own something here by now
			statements = append(statements, "ALTER ROLE "+pgsql.Ident(have.Name)+" NOLOGIN")
		}
	}
	return append(statements, later...), created
}

// ReadCarried returns the source's roles as the target gets them.
func ReadCarried(ctx context.Context, source *pgx.Conn) (c Carried, passwords bool, err error) {
	roles, passwords, err := Read(ctx, source)
	if err != nil {
		return c, false, fmt.Errorf("read the source's roles: %w", err)
	}
	facts, err := pgsql.Record[struct {
		Self      string
		Delegates []string
	}](ctx, source, "SELECT session_user AS self, ARRAY("+definersSQL+") AS delegates")
	c = carry(roles, facts.Self, facts.Delegates)
	if source.PgConn().ParameterStatus("server_encoding") != "UTF8" {
		for i := range c.Roles {
			c.Roles[i].separateEncoded()
		}
	}
	return c, passwords, err
}

// separateEncoded sets aside the settings that are not ASCII. Postgres stores a role's settings as
// bytes, which each database reads in its own encoding.
func (r *Role) separateEncoded() {
	all := r.Settings
	r.Settings = nil
	for _, setting := range all {
		if strings.ContainsFunc(setting, func(c rune) bool { return c > unicode.MaxASCII }) {
			r.Encoded = append(r.Encoded, setting)
		} else {
			r.Settings = append(r.Settings, setting)
		}
	}
}

// Statements is planRoles for a server.
func Statements(ctx context.Context, target *pgx.Conn, want []Role, owned []string) (statements, created []string, err error) {
	sets, err := ReadSets(ctx, target, want, owned)
	if err != nil {
		return nil, nil, err
	}
	known, err := settings.ReadNames(ctx, target)
	statements, created = planRoles(sets, known)
	return statements, created, err
}

// Drop removes the imported roles. It returns the roles that something else in the cluster has come to
// depend on, which stay without a login and memberships.
func Drop(ctx context.Context, admin *pgx.Conn, owned []string) (kept []string, err error) {
	statements, _, err := Statements(ctx, admin, nil, owned)
	if err != nil {
		return nil, err
	}
	if err = pgsql.Exec(ctx, admin, strings.Join(statements, ";\n")); err != nil {
		return nil, err
	}
	for _, name := range owned {
		if err := pgsql.Exec(ctx, admin, "DROP ROLE IF EXISTS "+pgsql.Ident(name)); pgsql.RefusedByServer(err) && !admin.IsClosed() {
			kept = append(kept, name)
		} else if err != nil {
			return nil, err
		}
	}
	return kept, nil
}

// WithoutPassword returns those of the given roles that cannot log in with a password yet.
func WithoutPassword(ctx context.Context, target *pgx.Conn, names []string) ([]string, error) {
	return pgsql.Column[string](ctx, target, `SELECT rolname::text FROM pg_authid WHERE rolname = ANY ($1::text[]) AND rolcanlogin
		AND coalesce(rolpassword, '') NOT LIKE 'SCRAM-SHA-256$%' ORDER BY 1`, names)
}

// ImportRole is the role that the manual and every fix create on the source. It is never carried.
const ImportRole = "holdfast_import"

// The rights that an import needs, and an application does not.
var (
	importAttributes = []string{"REPLICATION", "BYPASSRLS"}
	importGroups     = []string{"pg_signal_backend", "rds_replication"}
)

// definersSQL lists the owners of objects that run with their owner's rights, as foreign keys do too.
const definersSQL = `SELECT DISTINCT pg_get_userbyid(owner) FROM (
	SELECT tableoid, oid, proowner, pronamespace FROM pg_proc WHERE prosecdef
	UNION ALL SELECT tableoid, oid, relowner, relnamespace FROM pg_class WHERE relhasrules OR relhastriggers
) o (class, oid, owner, namespace) JOIN pg_namespace n ON n.oid = namespace
WHERE o.oid >= 16384 AND NOT ` + catalog.ExcludedSQL + ` AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = class AND objid = o.oid AND deptype = 'e')`

// Carried is the source's roles as the target gets them, and what was taken from them.
type Carried struct {
	Roles []Role

	Locked   []string // these lose their login, password and attributes
	definers []string // likewise, but they stay superusers
	self     string
	withheld []string // from self
}

// carry decides which rights reach the cluster. It takes the role that the import connects as, and the result of definersSQL. A superuser
// counts as the user's own if the import's role is a member of it, which no provider allows.
func carry(source []Role, self string, definers []string) Carried {
	c := Carried{self: self}
	for _, r := range source {
		r.MemberOf = slices.DeleteFunc(slices.Clone(r.MemberOf), func(m membership) bool { return m.Role == ImportRole })
		otherSuperuser := r.Super && !r.Held
		runsUserObjects := slices.Contains(definers, r.Name) && !catalog.IsProviderRole(r.Name)
		providerAccount := r.Name != self && catalog.IsProviderRole(r.Name) && (r.Login || r.Super)
		switch {
		case r.Name == ImportRole && !r.Named:
			continue
		case r.Name == ImportRole:
			r.lock("SUPERUSER")
			r.MemberOf = nil
		case otherSuperuser && runsUserObjects:
			r.lock()
			c.definers = append(c.definers, r.Name)
		case otherSuperuser || providerAccount:
			r.lock("SUPERUSER")
			c.Locked = append(c.Locked, r.Name)
		case r.Name == self && !r.Super:
			c.withheld = r.revoke(importAttributes...)
			r.MemberOf = slices.DeleteFunc(r.MemberOf, func(m membership) bool {
				if slices.Contains(importGroups, m.Role) {
					c.withheld = append(c.withheld, m.Role)
				}
				return slices.Contains(importGroups, m.Role)
			})
		}
		c.Roles = append(c.Roles, r)
	}
	return c
}

// lock leaves a role that nobody can log in as.
func (r *Role) lock(more ...string) {
	r.revoke(append([]string{"LOGIN", "CREATEROLE", "CREATEDB", "REPLICATION", "BYPASSRLS"}, more...)...)
	r.Login, r.Password, r.Settings = false, "", nil
	r.Super = r.Super && !slices.Contains(more, "SUPERUSER")
}

// revoke returns the attributes that the role had.
func (r *Role) revoke(attributes ...string) (had []string) {
	words := strings.Split(r.Attributes, " ")
	for i, word := range words {
		if slices.Contains(attributes, word) {
			words[i], had = "NO"+word, append(had, word)
		}
	}
	r.Attributes = strings.Join(words, " ")
	return had
}

// Notes skips the roles that exist in the cluster, whose attributes do not change.
func (c Carried) Notes(existing []string) []string {
	fresh := func(names []string) []string {
		return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(existing, name) })
	}
	var r report.Report
	r.AddNote("These superusers and provider's roles arrive without a login or special attributes; "+
		"to keep a superuser of yours, grant it to the import's role", fresh(c.Locked))
	r.AddNote("These superusers arrive without a login, and stay superusers because their views, foreign keys or functions run with their rights",
		fresh(c.definers))
	r.AddNote("Role "+c.self+" does not get the import's rights here; if the application needs them, import as a separate role "+ImportRole, c.withheld)
	return r.Notes
}
