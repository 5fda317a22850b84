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
)

// This file copies the privileges on objects that the restore does not create as they were: those of
// extensions, built-in ones, and foreign-data wrappers. A dump has them only as changes to what
// the source's version began with.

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

// SyncPrivileges returns the objects that the target lacks, and whose privileges the user had changed.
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
