// Package undumped finds what pg_dump and pg_upgrade leave out without a warning: users' changes to
// the objects that initdb and extensions create, and the powers that CREATEROLE lost in version 16.
//
// Any role may run its queries. They need a session with search_path = pg_catalog.
package undumped

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/diskguard"
)

// Kind is what a user did to an object.
type Kind string

// The kinds of change. pg_dump does keep the privileges in pg_catalog.
const (
	Created    Kind = "created"     // in pg_catalog or information_schema, outside an extension
	Altered    Kind = "altered"     // a built-in function or cast, or an extension's function
	TextSearch Kind = "text search" // changed a built-in or an extension's configuration or dictionary
	Privileges Kind = "privileges"  // in information_schema
)

// A Change is something that a dump of the database lacks.
type Change struct {
	Kind   Kind
	Object string // such as "function pg_catalog.nvl(integer,integer)"
	// Extension is the extension that owns the object, if any. pg_upgrade keeps such a change.
	Extension string
	// SQL lets a superuser repeat a TextSearch or Privileges change in a restored database, on any
	// version. It does no harm where the change is already made.
	SQL string
}

func (c Change) String() string {
	switch c.Kind {
	case Created:
		return c.Object
	case Privileges:
		return "the privileges on " + c.Object
	}
	return "the changes to " + c.Object
}

// createdSQL leaves out the parts of other objects, the agent's functions, and an information_schema that was reinstalled.
const createdSQL = `SELECT 'created', class, id, '' FROM (
	SELECT tableoid, oid, pronamespace FROM pg_proc WHERE proname NOT IN ('` + postgres.StatementsFunction + `', '` + diskguard.Function + `')
	UNION ALL SELECT tableoid, oid, relnamespace FROM pg_class
	UNION ALL SELECT tableoid, oid, typnamespace FROM pg_type UNION ALL SELECT tableoid, oid, oprnamespace FROM pg_operator
	UNION ALL SELECT tableoid, oid, opcnamespace FROM pg_opclass UNION ALL SELECT tableoid, oid, opfnamespace FROM pg_opfamily
	UNION ALL SELECT tableoid, oid, connamespace FROM pg_conversion UNION ALL SELECT tableoid, oid, stxnamespace FROM pg_statistic_ext
	UNION ALL SELECT tableoid, oid, cfgnamespace FROM pg_ts_config UNION ALL SELECT tableoid, oid, dictnamespace FROM pg_ts_dict
	UNION ALL SELECT tableoid, oid, prsnamespace FROM pg_ts_parser UNION ALL SELECT tableoid, oid, tmplnamespace FROM pg_ts_template
	UNION ALL SELECT tableoid, oid, collnamespace FROM pg_collation -- but not those of pg_import_system_collations
		WHERE collname NOT LIKE '%-x-icu' AND (collprovider <> 'c' OR NOT starts_with(collcollate, collname))) o (class, id, schema)
WHERE id >= 16384 AND schema IN (SELECT oid FROM pg_namespace WHERE nspname IN ('pg_catalog', 'information_schema') AND oid < 16384)
	AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (class, id) AND (deptype IN ('e', 'i') OR deptype = 'a' AND class = 'pg_class'::regclass))`

// alteredSQL finds rows that were written after initdb began information_schema, its last step but
// one. Freezing keeps a row's xmin. A GRANT writes the row too, so such functions are not judged.
const alteredSQL = `SELECT 'altered', tableoid, oid, '' FROM (
	SELECT tableoid, oid, xmin AS writer FROM pg_cast WHERE oid < 16384
	UNION ALL SELECT tableoid, oid, xmin FROM pg_proc WHERE oid < 16384 AND pronamespace = 11 AND proacl IS NULL AND proname NOT LIKE 'plpgsql%') o
WHERE writer::text::bigint > (SELECT min(xmin::text::bigint) FROM pg_depend
	WHERE refclassid = 'pg_namespace'::regclass AND refobjid = to_regnamespace('information_schema') AND objid < 16384)
UNION ALL SELECT 'altered', f.tableoid, f.oid, '' FROM pg_proc f -- or after its extension's last script
	JOIN pg_depend p ON (classid, objid, deptype) = (f.tableoid, f.oid, 'e') JOIN pg_extension x ON x.oid = refobjid
WHERE proacl IS NULL AND f.oid >= 16384 AND age(f.xmin) BETWEEN 0 AND least(age(p.xmin), age(x.xmin)) - 1`

// dictionariesSQL uses that ALTER writes a dictionary's row and not its dependencies, even in the
// transaction that created it. Its statement first removes the options that a stock dictionary can have.
const dictionariesSQL = `SELECT 'text search', d.tableoid, d.oid, format('ALTER TEXT SEARCH DICTIONARY %s.%I (%s)', dictnamespace::regnamespace, dictname,
	concat_ws(', ', 'stopwords', dictinitoption))
FROM pg_ts_dict d WHERE CASE WHEN d.oid = 3765 THEN dictinitoption IS NOT NULL ELSE
	(d.oid < 16384 OR (d.tableoid, d.oid) IN (SELECT class, id FROM members))
	AND (dictname::text, coalesce(dictinitoption, '')) NOT IN (('unaccent', 'rules = ''unaccent'''), ('intdict', ''), ('xsyn', ''))
	AND EXISTS (SELECT FROM pg_depend p WHERE (classid, objid) = (d.tableoid, d.oid) AND NOT (p.xmin = d.xmin AND p.cmin = d.cmin)) END`

// configurationsSQL knows initdb's mappings: 19 token types, of which the six kinds of word go to
// the language's stemmer. Languages in other scripts may stem ASCII words as English.
const configurationsSQL = `SELECT 'text search', c.tableoid, c.oid, concat_ws('; ',
	format('ALTER TEXT SEARCH CONFIGURATION %s DROP MAPPING IF EXISTS FOR %s', name, (SELECT string_agg(quote_ident(alias), ', ') FROM ts_token_type(cfgparser))),
	(SELECT string_agg(format('ALTER TEXT SEARCH CONFIGURATION %s ADD MAPPING FOR %s WITH %s', name, tokens, list), '; ' ORDER BY tokens) FROM (
		SELECT list, string_agg(quote_ident(alias), ', ' ORDER BY tokid) AS tokens FROM ts_token_type(cfgparser), LATERAL (
			SELECT string_agg(mapdict::regdictionary::text, ', ' ORDER BY mapseqno) AS list FROM pg_ts_config_map WHERE (mapcfg, maptokentype) = (c.oid, tokid)) m
		WHERE list IS NOT NULL GROUP BY list) mappings))
FROM pg_ts_config c, format('%s.%I', cfgnamespace::regnamespace, cfgname) name WHERE CASE WHEN c.oid < 16384 THEN (
	SELECT count(*) <> 19 OR bool_or(mapseqno <> 1 OR mapdict >= 16384 OR maptokentype IN (12, 13, 14, 23) OR dictname <> CASE
		WHEN cfgname = 'simple' OR maptokentype NOT IN (1, 2, 10, 11, 16, 17) THEN 'simple'
		WHEN cfgname IN ('hindi', 'russian') AND maptokentype IN (1, 11, 16) THEN 'english_stem' ELSE cfgname || '_stem' END)
	FROM pg_ts_config_map JOIN pg_ts_dict d ON d.oid = mapdict WHERE mapcfg = c.oid)
ELSE (c.tableoid, c.oid) IN (SELECT class, id FROM members)
	AND EXISTS (SELECT FROM pg_depend p WHERE (classid, objid) = (c.tableoid, c.oid) AND NOT p.xmin = c.xmin) END`

// privilegesSQL compares with the one privilege that initdb gives to PUBLIC on most objects.
const privilegesSQL = `SELECT 'privileges', class, id, concat_ws('; ', format('REVOKE ALL ON %s FROM PUBLIC', target), string_agg(
	format('GRANT %s%s ON %s TO %s%s', privilege_type, ' (' || col || ')', target, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
		CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END), '; ' ORDER BY grantee, privilege_type, col) FILTER (WHERE grantee IS NOT NULL))
FROM pg_namespace n, LATERAL (
	SELECT n.tableoid, n.oid, 'SCHEMA information_schema', nspowner, nspacl, 'USAGE'
	UNION ALL SELECT tableoid, oid, oid::regclass::text, relowner, relacl, CASE WHEN relname !~ '^(_pg_|sql_parts$|transforms$)' THEN 'SELECT' END
		FROM pg_class WHERE relnamespace = n.oid AND oid < 16384
	UNION ALL SELECT tableoid, oid, 'FUNCTION ' || oid::regprocedure, proowner, proacl, 'EXECUTE'
		FROM pg_proc WHERE pronamespace = n.oid AND oid < 16384 AND proacl IS NOT NULL) o (class, id, target, owner, acl, stock)
LEFT JOIN LATERAL (SELECT NULL AS col, * FROM aclexplode(acl)
	UNION ALL SELECT quote_ident(attname), a.* FROM pg_attribute, aclexplode(attacl) a WHERE attrelid = id AND class = 'pg_class'::regclass) g ON grantee <> owner
WHERE nspname = 'information_schema' GROUP BY class, id, target, stock
HAVING string_agg(grantee || privilege_type || coalesce(col, ''), '') IS DISTINCT FROM '0' || stock`

const findSQL = `WITH members (class, id, extension) AS (
	SELECT classid, objid, extname::text FROM pg_depend JOIN pg_extension x ON x.oid = refobjid WHERE deptype = 'e'
), changes (kind, class, id, sql) AS (` + createdSQL + `
UNION ALL ` + alteredSQL + `
UNION ALL ` + dictionariesSQL + `
UNION ALL ` + configurationsSQL + `
UNION ALL ` + privilegesSQL + `)
SELECT kind, o.type || ' ' || o.identity, coalesce(extension, ''), sql
FROM changes LEFT JOIN members USING (class, id), pg_identify_object(class, id, 0) o ORDER BY 1, 2`

// Find returns the changes in the session's database.
func Find(ctx context.Context, c *pgx.Conn) ([]Change, error) {
	rows, _ := c.Query(ctx, findSQL)
	changes, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Change])
	if err != nil {
		return nil, fmt.Errorf("look for changes to built-in objects: %w", err)
	}
	return changes, nil
}

// A Grant lets Admin, which has CREATEROLE, go on managing Role. The names are not quoted.
type Grant struct {
	Admin, Role string
	SQL         string // for a superuser on the new version
}

// grantsSQL leaves out what would make a cycle of memberships: Admin's own members, and the other
// roles with CREATEROLE. An existing membership keeps its options.
const grantsSQL = `SELECT a.rolname::text, r.rolname::text,
	format('GRANT %I TO %I WITH ADMIN TRUE%s', r.rolname, a.rolname, CASE WHEN m.roleid IS NULL THEN ', INHERIT FALSE, SET FALSE' END)
FROM pg_roles a CROSS JOIN pg_roles r LEFT JOIN pg_auth_members m ON (m.roleid, m.member) = (r.oid, a.oid)
WHERE current_setting('server_version_num')::int < 160000 AND a.rolcreaterole AND NOT a.rolsuper AND m.admin_option IS NOT TRUE
	AND r.oid >= 16384 AND NOT (r.rolsuper OR r.rolreplication OR r.rolcreaterole OR pg_has_role(r.oid, a.oid, 'MEMBER'))
ORDER BY 1, 2`

// RoleGrants returns the grants that roles with CREATEROLE need after a move from the session's
// server to version newMajor. From 16 on, they manage only roles on which they have the ADMIN option.
// A grant also counts as membership for a +role in pg_hba.conf, so users should decide on it.
func RoleGrants(ctx context.Context, c *pgx.Conn, newMajor int) ([]Grant, error) {
	if newMajor < 16 {
		return nil, nil
	}
	rows, _ := c.Query(ctx, grantsSQL)
	return pgx.CollectRows(rows, pgx.RowToStructByPos[Grant])
}
