// Package catalog reads a database's tables and the hashes of its schema. It also holds the SQL fragments that several steps share.
package catalog

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
)

// Fragments of catalog queries. They expect pg_class as c and pg_namespace as n.
const (
	UserRelationsSQL = `pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace AND nspname !~ '^pg_' AND nspname <> 'information_schema' AND NOT ` + ExcludedSQL
	RelationNameSQL  = `format('%I.%I', nspname, relname)`
	InExtensionSQL   = `EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')`
	// An extension creates its own relations. pg_dump copies only the rows that it marks as configuration.
	HasUserDataSQL = `(NOT ` + InExtensionSQL + ` OR c.oid IN (SELECT unnest(extconfig) FROM pg_extension))`

	// ExcludedSetting holds the schemas of --exclude-schema in each session on the source.
	ExcludedSetting = "holdfast.excluded_schemas"
	ExcludedSQL     = `(nspname = ANY (coalesce(current_setting('` + ExcludedSetting + `', true), '{}')::name[]))`
	// An extension e is excluded with the schema that holds it, or with one that it has created.
	ExcludedExtensionSQL = `EXISTS (SELECT FROM pg_namespace n WHERE ` + ExcludedSQL + ` AND (n.oid = e.extnamespace
		OR EXISTS (SELECT FROM pg_depend WHERE classid = n.tableoid AND objid = n.oid AND refobjid = e.oid AND deptype = 'e')))`
)

// Table is a table or leaf partition that holds rows.
type Table struct {
	Name        string   // quoted
	Columns     []string // quoted, by name
	Stored      []string // without generated columns
	Filter      string   // the WHERE clause of an extension's configuration table
	Bytes       int64    // set by RouteTables, for tables that are copied at the cutover
	Pages       int64    // the planner's estimates
	Rows        float64
	Unlogged    bool
	Reserved    bool // it belongs to a provider's role, which the import cannot become
	Extension   bool
	Published   bool // by this import
	Expressions bool // in an index
	Lookups     bool // see lookupsSQL

	HasKey        bool // a primary key or index is the replica identity
	FullIdentity  bool
	HasPrimary    bool
	UniqueIndex   string            // quoted: the narrowest index that can be the replica identity, if any
	LooseEquality bool              // a column can hold values that are equal but not identical
	GeneratedKey  bool              // the replica identity includes a generated column that cannot be replicated
	Triggers      map[string]string // that would fire for replicated rows: A for always, R for replicas only
}

const tablesSQL = `SELECT ` + RelationNameSQL + ` AS name, a.columns, a.stored,
	coalesce((SELECT extcondition[array_position(extconfig, c.oid)] FROM pg_extension WHERE c.oid = ANY (extconfig)), '') AS filter,
	relpages AS pages, reltuples AS rows, pg_get_userbyid(relowner) ~ '` + ProviderRoles + `' AND NOT pg_has_role(relowner, 'USAGE') AS reserved,
	EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND (indexprs IS NOT NULL OR indpred IS NOT NULL)) AS expressions,
	` + lookupsSQL + ` AS lookups, relpersistence = 'u' AS unlogged, ` + InExtensionSQL + ` AS extension,
	EXISTS (SELECT FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid WHERE prrelid = c.oid AND pubname = $1) AS published,
	k.indkey IS NOT NULL AS haskey, relreplident = 'f' AS fullidentity,
	EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate) AS hasprimary,
	(SELECT quote_ident(x.relname) FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = c.oid
		AND i.indisunique AND i.indisvalid AND i.indimmediate AND i.indpred IS NULL AND i.indexprs IS NULL
		AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (i.indkey[0:i.indnkeyatts - 1]) AND (NOT attnotnull OR attgenerated <> ''))
		ORDER BY i.indisprimary DESC, i.indnkeyatts, x.relname LIMIT 1) AS uniqueindex,
	relreplident = 'f' AND EXISTS (SELECT FROM pg_attribute JOIN pg_type y ON y.oid = atttypid LEFT JOIN pg_collation l ON l.oid = attcollation
		WHERE attrelid = c.oid AND attnum > 0 AND (NOT collisdeterministic OR NOT (typcategory IN ('B', 'D', 'E', 'I', 'V')
			OR typname IN ('int2', 'int4', 'int8', 'oid', 'money', 'text', 'varchar', 'name', 'uuid', 'bytea')
			OR typname IN ('numeric', 'bpchar') AND atttypmod >= 0))) AS looseequality,
	EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '' AND (attnum = ANY (k.indkey)
		OR relreplident = 'f' AND (current_setting('server_version_num')::int >= 180000
			OR attnum IN (SELECT unnest(indkey) FROM pg_index WHERE indrelid = c.oid AND indisprimary)))) AS generatedkey,
	(SELECT json_object_agg(quote_ident(tgname), tgenabled) FROM pg_trigger WHERE tgrelid = c.oid AND tgenabled IN ('A', 'R')) AS triggers
FROM ` + UserRelationsSQL + `
CROSS JOIN LATERAL (SELECT array_agg(quote_ident(attname) ORDER BY attname) AS columns,
	array_agg(quote_ident(attname) ORDER BY attname) FILTER (WHERE attgenerated = '') AS stored
	FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) a
LEFT JOIN pg_index k ON k.indrelid = c.oid AND k.indisvalid AND k.indimmediate
	AND (relreplident = 'd' AND k.indisprimary OR relreplident = 'i' AND k.indisreplident)
WHERE relkind = 'r' AND ` + HasUserDataSQL + ` ORDER BY relpages DESC, 1`

// ListTables returns the largest table first.
func ListTables(ctx context.Context, c *pgx.Conn, publication string) ([]Table, error) {
	tables, err := pgsql.Records[Table](ctx, c, tablesSQL, publication)
	if err != nil {
		return nil, fmt.Errorf("list the source's tables: %w", err)
	}
	return tables, nil
}

// Route says how a table's changes reach the target.
type Route int

const (
	Replicated Route = iota
	CopiedAtCutover
	Keyless // publishing it would make the application's updates and deletes fail
)

// route decides for a table. comparable is false if a column's type has no equality operator.
func (t Table) route(comparable bool) Route {
	unpublishable := t.Unlogged || t.Extension || t.Reserved || t.GeneratedKey || len(t.Stored) == 0
	identifiable := t.HasKey || t.FullIdentity && (t.HasPrimary || comparable)
	switch {
	case unpublishable:
		return CopiedAtCutover
	case identifiable:
		return Replicated
	case t.FullIdentity:
		return CopiedAtCutover
	}
	return Keyless
}

// IdentitySQL gives the table the best replica identity that needs no new index.
func (t Table) IdentitySQL() string {
	if t.UniqueIndex != "" {
		return "ALTER TABLE " + t.Name + " REPLICA IDENTITY USING INDEX " + t.UniqueIndex + ";"
	}
	return "ALTER TABLE " + t.Name + " REPLICA IDENTITY FULL;"
}

// RouteTables groups tables by their route. c must not be in a transaction.
func RouteTables(ctx context.Context, c *pgx.Conn, tables []Table) (map[Route][]Table, error) {
	routes := map[Route][]Table{}
	for _, t := range tables {
		comparable := true
		if t.route(true) != t.route(false) { // DISTINCT needs the same operators as the apply worker
			err := pgsql.Exec(ctx, c, t.PreludeSQL()+"SELECT DISTINCT "+strings.Join(t.Columns, ", ")+" FROM ONLY "+t.Name+" WHERE false")
			comparable = err == nil
			if !comparable && !pgsql.RefusedByServer(err) {
				return nil, err
			}
		}
		r := t.route(comparable)
		if r == CopiedAtCutover {
			size, err := pgsql.Value[int64](ctx, c, "SELECT coalesce(pg_table_size($1::regclass), 0)", t.Name)
			if err != nil && !pgsql.RefusedByServer(err) {
				return nil, err
			}
			t.Bytes = size
		}
		routes[r] = append(routes[r], t)
	}
	return routes, nil
}

func TableNames(tables []Table) (names []string) {
	for _, t := range tables {
		names = append(names, t.Name)
	}
	return names
}

// PreludeSQL must precede a query of the table, in the same transaction. The planner inlines the
// functions of its indexes, and those of some extensions, such as earthdistance 1.1, need their schema
// in the search_path. The session caches the result, so the query itself keeps the fixed search_path.
func (t Table) PreludeSQL() string {
	if !t.Expressions {
		return ""
	}
	return `SELECT set_config('search_path', concat_ws(', ', 'pg_catalog', string_agg(DISTINCT extnamespace::regnamespace::text, ', '), 'pg_temp'), true) ` +
		`FROM pg_extension;
		SELECT FROM ONLY ` + t.Name + ` LIMIT 0; SET LOCAL search_path = pg_catalog, pg_temp; `
}

// lookupsSQL is true if table c, or the domain of one of its columns, has a check constraint that calls a user's function.
const lookupsSQL = `c.oid IN (SELECT coalesce(attrelid, conrelid) FROM pg_constraint k
	JOIN pg_depend ON classid = k.tableoid AND objid = k.oid AND refclassid = 'pg_proc'::regclass AND refobjid >= 16384
	LEFT JOIN pg_attribute ON contypid <> 0 AND atttypid = contypid WHERE contype = 'c')`

// PauseCronJobs returns what to select from the source for the columns. pg_cron would run its jobs
// on both sides, so they arrive inactive.
func (t Table) PauseCronJobs(columns []string) []string {
	columns = slices.Clone(columns)
	if t.Extension && t.Name == `"cron"."job"` {
		if i := slices.Index(columns, `"active"`); i >= 0 {
			columns[i] = "false"
		}
	}
	return columns
}

// MatviewsSQL lists materialized views after the views that they read.
const MatviewsSQL = `WITH RECURSIVE depth (oid, level, remote) AS (SELECT oid, 0, relkind = 'f' FROM pg_class WHERE relkind IN ('m', 'f')
	UNION SELECT ev_class, level + 1, remote FROM depth JOIN pg_depend ON refclassid = 'pg_class'::regclass ` +
	`AND refobjid = depth.oid AND classid = 'pg_rewrite'::regclass
	JOIN pg_rewrite r ON r.oid = objid AND ev_class <> depth.oid WHERE level < 100)
SELECT ` + RelationNameSQL + ` AS name, relispopulated AS populated, pg_get_userbyid(relowner) AS owner, bool_or(remote) AS remote,
	bool_or(has_schema_privilege(relowner, n.oid, 'USAGE')) AS visible
FROM ` + UserRelationsSQL + ` JOIN depth ON depth.oid = c.oid
WHERE relkind = 'm' AND NOT ` + InExtensionSQL + ` GROUP BY 1, 2, 3 ORDER BY max(level), 1`

type Matview struct {
	Name, Owner string
	Populated   bool
	Remote      bool // it reads a foreign table
	Visible     bool // its owner may use its schema
}
