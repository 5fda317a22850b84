package pgupgrade

import (
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/postgres/logincheck"
	"github.com/holdfast-db/holdfast/internal/postgres/nameclash"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/undumped"
)

// Facts is what an upgrade needs to know from the running server.
type Facts struct {
	Primary           bool
	Superuser         string // the role that initdb created
	Size, CatalogSize int64
	Relations         int

	Prepared, LogicalSlots, PhysicalSlots, Subscriptions []string

	Extensions []Extension
	Collations []collation.Use
	Libraries  []string // of functions
	Preloads   []string // the libraries that roles and databases preload, and that work now

	// These are read only on a primary.
	CommitTimestamps bool
	Memberships      []Membership
	origins          map[uint16]string // the replication origins, by ID
	builtins         nameclash.Builtins
	Databases        []Database
	RoleGrants       []undumped.Grant // that version 16 and later need

	encoding, collate, ctype, provider, locale string
	templateSQL                                string            // gives template1 its locale, if that differs from template0's
	connections, locks                         int               // max_connections and max_locks_per_transaction
	databaseNames                              map[string]string // by OID

	allRoles      []string             // the settings of ALTER ROLE ALL, which pg_dumpall leaves out
	loginFailures []logincheck.Failure // only on a primary
}

// Database lists what pg_upgrade accepts in one database, but does not keep working as before.
type Database struct {
	Name      string
	Undumped  []undumped.Change // to built-in objects
	Generated []string          // the stored columns that the new version may compute differently
	Checks    []string          // the constraints that it may judge differently
	PathUsers []string          // the functions of indexes and materialized views that use the caller's search_path
}

// Extension is an extension in one database.
type Extension struct {
	Database, Name, Version string
	Granted                 []string // its functions and relations whose privileges users have changed
}

// TemplateSQL returns the statement, if any, without which pg_upgrade of that version refuses template1's locale.
func (f Facts) TemplateSQL(major int) string {
	if major >= 16 {
		return ""
	}
	return f.templateSQL
}

// LocaleOptions returns the options with which initdb of that version makes the same template0.
func (f Facts) LocaleOptions(major int) []string {
	args := []string{"-E", f.encoding, "--locale=C", "--lc-collate=" + f.collate, "--lc-ctype=" + f.ctype}
	switch {
	case f.provider == "i":
		args = append(args, "--locale-provider=icu", "--icu-locale="+f.locale)
	case f.provider == "b" && major >= 17:
		args = append(args, "--locale-provider=builtin", "--builtin-locale="+f.locale)
	}
	return args
}

// locksPerTransaction returns the max_locks_per_transaction with which pg_dump can lock every
// table at once, or 0 if the configured value will do.
func (f Facts) locksPerTransaction() int {
	if need := f.Relations/max(f.connections, 1) + 32; need > f.locks {
		return need
	}
	return 0
}

const factsSQL = `SELECT NOT pg_is_in_recovery(), pg_get_userbyid(10)::text, pg_encoding_to_char(encoding)::text, datcollate::text, datctype::text,
	coalesce(j->>'datlocprovider', 'c'), coalesce(j->>'datlocale', j->>'daticulocale', ''),
	(SELECT sum(pg_database_size(oid))::bigint FROM pg_database), (SELECT json_object_agg(oid, datname) FROM pg_database),
	current_setting('max_connections')::int, current_setting('max_locks_per_transaction')::int,
	ARRAY(SELECT gid FROM pg_prepared_xacts), ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical'),
	ARRAY(SELECT subname::text FROM pg_subscription), ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary),
	ARRAY(SELECT DISTINCT CASE WHEN item LIKE 'local%' AND library NOT LIKE '%/%' THEN '$libdir/plugins/' ELSE '' END || library
		FROM pg_db_role_setting, unnest(setconfig) item, regexp_split_to_table(substring(item FROM '^(?:session|local)_preload_libraries=(.*)'), ',') quoted,
		btrim(quoted, ' "') library WHERE library <> ''),
	(SELECT setconfig FROM pg_db_role_setting WHERE setrole = 0 AND setdatabase = 0),
	coalesce((SELECT format('UPDATE pg_database SET datcollate = %L, datctype = %L WHERE datname = %L', t.datcollate, t.datctype, t.datname)
		FROM pg_database t WHERE t.datname = 'template1' AND (t.datcollate, t.datctype) <> (d.datcollate, d.datctype)), '')
FROM pg_database d, to_jsonb(d) j WHERE datname = 'template0'`

const databaseFactsSQL = `SELECT
	(SELECT json_agg(json_build_object('Database', current_database(), 'Name', extname, 'Version', extversion, 'Granted', ARRAY(
		SELECT pg_describe_object(classid, objid, 0) FROM pg_depend
		JOIN (SELECT tableoid, oid, proacl FROM pg_proc UNION ALL SELECT tableoid, oid, relacl FROM pg_class) o (class, oid, acl) ON (class, o.oid) = (classid, objid)
		WHERE refclassid = x.tableoid AND refobjid = x.oid AND deptype = 'e' AND acl IS NOT NULL
			AND NOT EXISTS (SELECT FROM pg_init_privs WHERE (classoid, objoid, objsubid) = (classid, objid, 0) AND initprivs @> acl AND acl @> initprivs)
		ORDER BY 1)) ORDER BY oid) FROM pg_extension x),
	ARRAY(SELECT DISTINCT probin FROM pg_proc p JOIN pg_language l ON l.oid = prolang WHERE lanname = 'c' AND p.oid >= 16384 AND probin IS NOT NULL),
	(SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND NOT relisshared AND relname <> 'pg_largeobject'),
	(SELECT count(*) FROM pg_class WHERE oid >= 16384 AND relkind NOT IN ('i', 't'))`

// Inspect reads the facts through a superuser's sessions that have search_path = pg_catalog.
func Inspect(ctx context.Context, superuser *pgx.ConnConfig) (f Facts, err error) {
	c, err := pgsession.Open(ctx, superuser)
	if err != nil {
		return f, err
	}
	defer func() { _ = c.Close(ctx) }()
	if err := c.QueryRow(ctx, factsSQL).Scan(&f.Primary, &f.Superuser, &f.encoding, &f.collate, &f.ctype, &f.provider, &f.locale, &f.Size, &f.databaseNames,
		&f.connections, &f.locks, &f.Prepared, &f.LogicalSlots, &f.Subscriptions, &f.PhysicalSlots, &f.Preloads, &f.allRoles, &f.templateSQL); err != nil {
		return f, err
	}
	databases, err := listDatabases(ctx, c)
	if err != nil {
		return f, err
	}
	for _, database := range databases {
		if err := inDatabase(ctx, superuser, database, func(c *pgx.Conn) error { return f.addDatabase(ctx, c) }); err != nil {
			return f, err
		}
	}
	if f.Primary {
		if err := f.addPrimary(ctx, c, superuser); err != nil {
			return f, err
		}
	}
	f.Preloads = slices.DeleteFunc(f.Preloads, func(library string) bool {
		_, err := c.Exec(ctx, "LOAD "+Literal(library))
		return err != nil
	})
	return f, ctx.Err()
}

func (f *Facts) addPrimary(ctx context.Context, c *pgx.Conn, superuser *pgx.ConnConfig) (err error) {
	if f.loginFailures, err = tryLogins(ctx, c, superuser); err != nil {
		return err
	}
	if f.RoleGrants, err = undumped.RoleGrants(ctx, c, 16); err != nil {
		return err
	}
	if f.builtins, err = nameclash.Read(ctx, c); err != nil {
		return err
	}
	rows, _ := c.Query(ctx, membershipsSQL)
	if f.Memberships, err = pgx.CollectRows(rows, pgx.RowToStructByPos[Membership]); err != nil {
		return err
	}
	return c.QueryRow(ctx, "SELECT current_setting('track_commit_timestamp')::bool, json_object_agg(roident, roname) FROM pg_replication_origin").Scan(&f.CommitTimestamps, &f.origins)
}

func (f *Facts) addDatabase(ctx context.Context, c *pgx.Conn) error {
	var extensions []Extension
	var libraries []string
	var catalog int64
	var relations int
	if err := c.QueryRow(ctx, databaseFactsSQL).Scan(&extensions, &libraries, &catalog, &relations); err != nil {
		return err
	}
	f.Extensions, f.CatalogSize, f.Relations = append(f.Extensions, extensions...), f.CatalogSize+catalog, f.Relations+relations
	f.Libraries = slices.Compact(slices.Sorted(slices.Values(append(f.Libraries, libraries...))))
	uses, err := collation.Uses(ctx, c)
	f.Collations = append(f.Collations, uses...)
	if err != nil || !f.Primary {
		return err
	}
	d := Database{Name: c.Config().Database}
	if d.Undumped, err = undumped.Find(ctx, c); err != nil {
		return err
	}
	d.Undumped = slices.DeleteFunc(d.Undumped, func(change undumped.Change) bool { return change.Extension != "" })
	if d.Generated, err = collation.GeneratedColumns(ctx, c); err != nil {
		return err
	}
	if d.Checks, err = collation.Checks(ctx, c); err != nil {
		return err
	}
	var uncommented bool // pg_upgrade would bring initdb's comment back
	if err := c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'public' AND obj_description(oid, 'pg_namespace') IS NULL)").Scan(&uncommented); err != nil {
		return err
	}
	if uncommented {
		d.Undumped = append(d.Undumped, undumped.Change{Object: "the comment on schema public", SQL: "COMMENT ON SCHEMA public IS NULL"})
	}
	owners := undumped.Change{Object: "the owners of extensions"}
	if err := c.QueryRow(ctx, extensionOwnersSQL).Scan(&owners.SQL); err != nil {
		return err
	}
	if owners.SQL != "" {
		d.Undumped = append(d.Undumped, owners)
	}
	err = c.QueryRow(ctx, pathUsersSQL).Scan(&d.PathUsers)
	f.Databases = append(f.Databases, d)
	return err
}

// usesCallersPathSQL is true for a row of pg_proc that is not written in C and sets no search_path.
const usesCallersPathSQL = `prolang NOT IN (12, 13) AND NOT EXISTS (SELECT FROM unnest(proconfig) item WHERE item LIKE 'search_path=%')`

// pathUsersSQL follows views, operators and functions to the functions that they call.
const pathUsersSQL = `WITH RECURSIVE used (class, id) AS (
	SELECT tableoid, oid FROM pg_class WHERE relkind IN ('m', 'i') AND oid >= 16384
	UNION SELECT next.* FROM used, LATERAL (
		SELECT tableoid, oid FROM pg_rewrite WHERE class = 'pg_class'::regclass AND ev_class = id AND ev_type = '1'
		UNION ALL SELECT refclassid, refobjid FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'n')) next
) SELECT ARRAY(SELECT oid::regprocedure::text FROM pg_proc WHERE (tableoid, oid) IN (TABLE used) AND oid >= 16384 AND prosrc <> '' AND ` + usesCallersPathSQL + ` ORDER BY 1)`

func tryLogins(ctx context.Context, c *pgx.Conn, superuser *pgx.ConnConfig) ([]logincheck.Failure, error) {
	logins, err := logincheck.List(ctx, c)
	if err != nil {
		return nil, err
	}
	return logincheck.Check(ctx, superuser, logins)
}

// Literal quotes text as an SQL string on one line.
func Literal(text string) string {
	return "E'" + strings.NewReplacer(`\`, `\\`, "'", `''`, "\n", `\n`).Replace(text) + "'"
}
