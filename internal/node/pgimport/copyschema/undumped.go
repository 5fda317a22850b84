package copyschema

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/undumped"
)

// This file copies what pg_dump leaves out: changes to built-in objects, user mappings, and the owners and privileges of extensions.

// FindUndumped returns the user's changes to built-in objects, and to those of the extensions that are imported.
func FindUndumped(ctx context.Context, source *pgx.Conn) ([]undumped.Change, error) {
	excluded, err := pgsql.Column[string](ctx, source, "SELECT extname::text FROM pg_extension e WHERE "+catalog.ExcludedExtensionSQL)
	if err != nil {
		return nil, err
	}
	changes, err := undumped.Find(ctx, source)
	return slices.DeleteFunc(changes, func(c undumped.Change) bool { return slices.Contains(excluded, c.Extension) }), err
}

// SyncUndumped repeats the changes that can be repeated, and returns all. Generated columns and
// indexes can depend on them.
func SyncUndumped(ctx context.Context, p connect.Pair) ([]undumped.Change, error) {
	changes, err := FindUndumped(ctx, p.Source)
	if err != nil {
		return nil, err
	}
	for _, c := range changes {
		if c.SQL == "" {
			continue
		}
		// The commit that ends the phase waits for the standbys.
		err := pgsql.ExecWithoutTriggers(ctx, p.Target, "SET LOCAL synchronous_commit = off; "+c.SQL)
		versionLacksView := c.Kind == undumped.Privileges && pgsession.SQLState(err) == pgsql.UndefinedTable
		if err != nil && !versionLacksView {
			return nil, fmt.Errorf("copy %s: %w", pgsql.Pretty(c.String()), err)
		}
	}
	return changes, nil
}

func isManaged(sourceRoles []roles.Role) bool {
	return slices.ContainsFunc(sourceRoles, func(r roles.Role) bool { return catalog.IsProviderRole(r.Name) || r.Name == "heroku_admin" })
}

// FindUnrepeated returns the user's changes that the import cannot repeat, and that nobody has made on the target.
func FindUnrepeated(ctx context.Context, p connect.Pair) (lost []string, _ error) {
	changes, err := FindUndumped(ctx, p.Source)
	if err != nil {
		return nil, err
	}
	sourceRoles, _, err := roles.Read(ctx, p.Source)
	if err != nil {
		return nil, err
	}
	made, err := undumped.Find(ctx, p.Target)
	for _, c := range changes {
		byProvider := c.Extension == "" && isManaged(sourceRoles)
		if c.Kind == undumped.Altered && !byProvider && !slices.Contains(made, c) {
			lost = append(lost, c.String())
		}
	}
	return lost, err
}

// JudgeUndumped reports the changes that cannot be repeated. On a managed service only the provider
// can have made an object in pg_catalog, and the user cannot move it.
func JudgeUndumped(r *report.Report, changes []undumped.Change, sourceRoles []roles.Role) {
	managed := isManaged(sourceRoles)
	var lost []string
	for _, c := range changes {
		switch {
		case c.SQL != "":
		case c.Kind == undumped.Created && !managed:
			object := strings.NewReplacer("statistics object ", "statistics ", "composite type ", "type ").Replace(c.Object)
			r.AddObstacle(pgsql.Pretty(c.Object)+" is in a system schema, which pg_dump leaves out",
				"ALTER "+object+" SET SCHEMA public; or move it to another schema in the application's search_path, or drop it")
		default:
			lost = append(lost, c.String())
		}
	}
	r.AddNote("pg_dump leaves these out; if they are yours, repeat them here as "+connect.Superuser+" before the cutover", lost)
}

// RecheckUndumped covers what was changed after the start.
func RecheckUndumped(ctx context.Context, p connect.Pair) error {
	changes, err := SyncUndumped(ctx, p)
	if err != nil {
		return err
	}
	sourceRoles, _, err := roles.Read(ctx, p.Source)
	var r report.Report
	JudgeUndumped(&r, changes, sourceRoles)
	if err == nil && len(r.Obstacles) > 0 {
		return report.Refuse("%s: %s", r.Obstacles[0].Problem, r.Obstacles[0].Fix)
	}
	return err
}

// CompleteUserMappings copies the options that only a mapping's own role can read, and pg_dump has
// therefore left out. It returns the mappings of the roles that the import cannot become.
func CompleteUserMappings(ctx context.Context, p connect.Pair) (unreadable []string, err error) {
	mappings, err := pgsql.Records[struct {
		ID           uint32
		Role, Server string
	}](ctx, p.Source, `SELECT umid::int8 AS id, usename AS role, srvname AS server FROM pg_user_mappings
		WHERE umoptions IS NULL AND current_setting('is_superuser') = 'off' ORDER BY 2, 3`)
	if err != nil {
		return nil, err
	}
	for _, m := range mappings {
		results, err := p.Source.PgConn().Exec(ctx, fmt.Sprintf(`SET LOCAL ROLE %s; SELECT string_agg(format('ADD %%I %%L', option_name, option_value), ', ')
			FROM pg_user_mappings, pg_options_to_table(umoptions) WHERE umid = %d`, pgsql.Ident(m.Role), m.ID)).ReadAll()
		if p.Source.IsClosed() {
			return nil, err
		}
		if err != nil || results[1].Rows[0][0] == nil {
			unreadable = append(unreadable, m.Role+" on "+m.Server)
			continue
		}
		err = pgsql.ExecWithoutTriggers(ctx, p.Target, "ALTER USER MAPPING FOR "+pgsql.Ident(m.Role)+" SERVER "+
			pgsql.Ident(m.Server)+" OPTIONS ("+string(results[1].Rows[0][0])+")")
		if err != nil && !pgsql.IsUndefined(err) { // its server may be left out
			return nil, fmt.Errorf("copy the user mapping of %s on %s: %w", m.Role, m.Server, err)
		}
	}
	return unreadable, nil
}

// ownership is an extension, or one of its objects, with its owner.
type ownership struct {
	Kind, Name string // for ALTER
	Owner      string
}

// ownershipsSQL leaves out the objects of superusers: a trusted extension's C functions must not
// pass to a role that is none here. A sequence comes after the table whose owner it must share.
const ownershipsSQL = `SELECT upper(replace(replace(o.type, '-', ' '), 'statistics object', 'statistics')) AS kind, ` +
	`o.identity AS name, rolname::text AS owner FROM (
	SELECT tableoid, oid, oid, extowner FROM pg_extension WHERE oid >= 16384
	UNION ALL SELECT classid, objid, d.refobjid, r.oid FROM pg_depend d JOIN pg_shdepend s USING (classid, objid) JOIN pg_roles r ON r.oid = s.refobjid
		WHERE d.deptype = 'e' AND s.deptype = 'o' AND NOT rolsuper AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
) m (classid, objid, extension, owner) JOIN pg_extension e ON e.oid = m.extension ` +
	`JOIN pg_roles r ON r.oid = m.owner, pg_identify_object(m.classid, m.objid, 0) o
WHERE rolname !~ '` + catalog.ProviderRoles + `' AND NOT ` + catalog.ExcludedExtensionSQL + ` ORDER BY o.type = 'sequence', 1, 2`

// sql gives the object to its owner. PostgreSQL has no ALTER EXTENSION ... OWNER TO, so for an
// extension it makes the two changes to the catalog that REASSIGN OWNED would.
func (o ownership) sql() string {
	if o.Kind != "EXTENSION" {
		return "ALTER " + o.Kind + " " + o.Name + " OWNER TO " + pgsql.Ident(o.Owner)
	}
	const ofExtension = ` pg_extension e, pg_database d WHERE datname = current_database() AND quote_ident(extname) = `
	name := pgsql.Literal(o.Name)
	return `UPDATE pg_extension SET extowner = ` + pgsql.Literal(pgsql.Ident(o.Owner)) + `::regrole WHERE quote_ident(extname) = ` + name + `;
		DELETE FROM pg_shdepend USING` + ofExtension + name + ` AND (dbid, classid, objid, deptype) = (d.oid, e.tableoid, e.oid, 'o');
		INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
			SELECT d.oid, e.tableoid, e.oid, 0, 'pg_authid'::regclass, extowner, 'o' FROM` + ofExtension + name + ` AND extowner >= 16384`
}

// SyncOwners copies the owners of extensions and their objects. It returns those that the target rejects, such as an event trigger.
func SyncOwners(ctx context.Context, p connect.Pair) (refused []string, _ error) {
	want, err := pgsql.Records[ownership](ctx, p.Source, ownershipsSQL)
	if err != nil {
		return nil, fmt.Errorf("read the owners of the source's extensions: %w", err)
	}
	have, err := pgsql.Records[ownership](ctx, p.Target, ownershipsSQL)
	if err != nil {
		return nil, fmt.Errorf("read the owners of the copy's extensions: %w", err)
	}
	for _, o := range want {
		if slices.Contains(have, o) {
			continue
		}
		// The commit that ends the phase waits for the standbys.
		switch err := pgsql.ExecWithoutTriggers(ctx, p.Target, "SET LOCAL synchronous_commit = off; "+o.sql()); {
		case err == nil, pgsql.IsUndefined(err): // this version of the extension lacks the object
		case report.IsPermanent(err):
			refused = append(refused, o.Name+" (of "+o.Owner+")")
		default:
			return nil, fmt.Errorf("copy the owner of %s: %w", pgsql.Pretty(o.Name), err)
		}
	}
	return refused, nil
}

// privileges are those on one object, without the ones that a superuser has as its owner.
type privileges struct {
	Name    string // for GRANT
	BuiltIn bool
	Changed bool // since the object was created
	Grants  []grant
}

type grant struct {
	Privilege, Grantee string
	Grantable          bool
	Grantor            string // empty for the owner
}

// inGrantOrder puts each grant after the one that gave its grantor the option. If there is none, the owner grants it.
func inGrantOrder(grants []grant) (ordered []grant) {
	for pending := slices.Clone(grants); len(pending) > 0; {
		i := slices.IndexFunc(pending, func(g grant) bool {
			return g.Grantor == "" || slices.ContainsFunc(ordered, func(o grant) bool { return o.Grantable && o.Grantee == g.Grantor && o.Privilege == g.Privilege })
		})
		if i < 0 {
			i, pending[0].Grantor = 0, ""
		}
		ordered = append(ordered, pending[i])
		pending = slices.Delete(pending, i, i+1)
	}
	return ordered
}

const privilegesSQL = `WITH object (classid, objid, objsubid, kind, owner, acl, defaults, col) AS (
	SELECT tableoid, oid, 0, 'ROUTINE', proowner, proacl, acldefault('f', proowner), '' FROM pg_proc
	UNION ALL SELECT tableoid, oid, 0, 'TABLE', relowner, relacl, acldefault('r', relowner), '' FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
	UNION ALL SELECT tableoid, oid, 0, 'SEQUENCE', relowner, relacl, acldefault('s', relowner), '' FROM pg_class WHERE relkind = 'S'
	UNION ALL SELECT c.tableoid, c.oid, attnum, 'TABLE', relowner, attacl, '{}', format(' (%I)', attname) FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
		WHERE attacl IS NOT NULL AND NOT attisdropped
	UNION ALL SELECT tableoid, oid, 0, 'SCHEMA', nspowner, nspacl, acldefault('n', nspowner), '' ` +
	`FROM pg_namespace WHERE nspname NOT IN ('public', 'information_schema')
	UNION ALL SELECT tableoid, oid, 0, 'TYPE', typowner, typacl, acldefault('T', typowner), '' FROM pg_type WHERE typacl IS NOT NULL
	UNION ALL SELECT tableoid, oid, 0, 'LANGUAGE', lanowner, lanacl, acldefault('l', lanowner), '' FROM pg_language WHERE lanpltrusted
	UNION ALL SELECT tableoid, oid, 0, 'FOREIGN DATA WRAPPER', fdwowner, fdwacl, acldefault('F', fdwowner), '' FROM pg_foreign_data_wrapper
	UNION ALL SELECT tableoid, oid, 0, 'FOREIGN SERVER', srvowner, srvacl, acldefault('S', srvowner), '' FROM pg_foreign_server
), chosen AS (
	SELECT o.*, coalesce(acl, defaults) AS now, coalesce(initprivs, defaults) AS initial FROM object o
	LEFT JOIN pg_init_privs i ON (i.classoid, i.objoid, i.objsubid) = (o.classid, o.objid, o.objsubid)
	WHERE o.objid < 16384 AND acl IS NOT NULL OR kind = 'FOREIGN DATA WRAPPER' OR (o.classid, o.objid) IN (
		SELECT classid, objid FROM pg_depend JOIN pg_extension e ON e.oid = refobjid WHERE deptype = 'e' AND NOT ` + catalog.ExcludedExtensionSQL + `)
)
SELECT kind || ' ' || identity AS name, bool_or(objid < 16384) AS builtin, bool_or(NOT (now @> initial AND initial @> now)) AS changed,
	jsonb_agg(DISTINCT jsonb_build_object('privilege', privilege_type || col, 'grantable', is_grantable,
		'grantor', quote_ident(pg_get_userbyid(nullif(grantor, owner))),
		'grantee', CASE grantee WHEN 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(grantee)) END))
		FILTER (WHERE (grantee <> owner OR NOT rolsuper) AND privilege_type <> 'MAINTAIN') AS grants
FROM chosen JOIN pg_roles r ON r.oid = owner CROSS JOIN LATERAL pg_identify_object(classid, objid, 0) LEFT JOIN LATERAL aclexplode(nullif(now, '{}')) ON true
WHERE schema IS DISTINCT FROM quote_ident('information_schema') GROUP BY 1`

func readPrivileges(ctx context.Context, c *pgx.Conn) (map[string]privileges, error) {
	all, err := pgsql.Records[privileges](ctx, c, privilegesSQL)
	byName := map[string]privileges{}
	for _, p := range all {
		byName[p.Name] = p
	}
	return byName, err
}

// planPrivileges returns statements by object. A built-in object that the user has not changed
// keeps the privileges of the target's version.
func planPrivileges(source, target map[string]privileges) map[string][]string {
	plan := map[string][]string{}
	for name, want := range source {
		have, listed := target[name]
		untouched := want.BuiltIn && !want.Changed && !have.Changed
		equal := listed && slices.Equal(want.Grants, have.Grants)
		if untouched || equal {
			continue
		}
		grantees := []string{"PUBLIC"}
		for _, g := range have.Grants {
			grantees = append(grantees, g.Grantee)
		}
		statements := []string{"REVOKE ALL ON " + name + " FROM " + strings.Join(grantees, ", ") + " CASCADE"}
		for _, g := range inGrantOrder(want.Grants) {
			sql := "GRANT " + g.Privilege + " ON " + name + " TO " + g.Grantee
			if g.Grantable {
				sql += " WITH GRANT OPTION"
			}
			if g.Grantor != "" {
				sql = "SET ROLE " + g.Grantor + "; " + sql + "; RESET ROLE"
			}
			statements = append(statements, sql)
		}
		plan[name] = statements
	}
	return plan
}

// SyncPrivileges copies the privileges on built-in objects, those of extensions, and foreign-data wrappers.
// A dump has them only as changes to what the source's version began with.
// It returns the objects that the target lacks, and whose privileges the user had changed.
func SyncPrivileges(ctx context.Context, p connect.Pair) (lost []string, err error) {
	source, err1 := readPrivileges(ctx, p.Source)
	target, err2 := readPrivileges(ctx, p.Target)
	if err := cmp.Or(err1, err2); err != nil {
		return nil, fmt.Errorf("read the privileges on extensions' objects: %w", err)
	}
	plan := planPrivileges(source, target)
	for _, name := range slices.Sorted(maps.Keys(plan)) {
		// The commit that ends the phase waits for the standbys.
		switch err := pgsql.ExecWithoutTriggers(ctx, p.Target, "SET LOCAL synchronous_commit = off; "+strings.Join(plan[name], "; ")); {
		case err != nil && !pgsql.IsUndefined(err):
			return nil, fmt.Errorf("copy the privileges on %s: %w", pgsql.Pretty(name), err)
		case err != nil && source[name].Changed:
			lost = append(lost, name)
		}
	}
	return lost, nil
}
