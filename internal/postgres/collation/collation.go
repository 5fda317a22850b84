// Package collation finds the stored data whose order depends on ICU or the C library, and the
// versions of those libraries. An index is valid only under the version that built it.
//
// Its queries need a session with search_path = pg_catalog.
package collation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// DefaultOID stands for the database's own collation.
const DefaultOID = 100

// Unavailable is the version of a collation that the server cannot load.
const Unavailable = "unavailable"

// The providers that Use.Provider can name.
const (
	ICU     = "ICU"
	Libc    = "libc"
	Builtin = "builtin"
)

// opaqueSQL selects the functions whose results any major version may change, through its Unicode
// tables and stemmers or through a collation that no catalog names.
const opaqueSQL = `SELECT oid FROM pg_proc WHERE oid >= 16384 OR proname ~ 'to_tsvector$|to_tsquery$|^ts_|normalize|^unicode_'`

// anyCollation matches each field of a stored expression that holds one collation. A comparison of
// rows has no inputcollid, and uses the collations of its fields.
const anyCollation = `:[a-z_]*coll[a-zA-Z]*`

// A Use is a collation on which an index or a range partition of a database depends.
type Use struct {
	OID      uint32 `json:"-"`
	Database string `json:"database"`
	Name     string `json:"name"` // quoted and qualified
	Provider string `json:"provider"`
	Locale   string `json:"locale"`
	Recorded string `json:"recorded,omitempty"` // the version in the catalog, if it has one
	Actual   string `json:"actual,omitempty"`   // the version of the server's library, if that has one
}

// Mismatch reports whether the server has another version than the one that built the indexes.
func (u Use) Mismatch() bool {
	return u.Actual == Unavailable || u.Recorded != "" && u.Actual != "" && u.Recorded != u.Actual
}

func (u Use) String() string {
	switch {
	case u.Provider == "": // nobody could log in
		return "the locale of database " + u.Database
	case u.OID == DefaultOID:
		return fmt.Sprintf("the default collation of database %s (%s %s)", u.Database, u.Provider, u.Locale)
	}
	return fmt.Sprintf("collation %s in database %s (%s)", u.Name, u.Database, u.Provider)
}

// dependsSQL defines depends(rel, coll) for users' indexes, and for partitioned tables whose bounds
// depend on more than equal bytes. A value of a composite or range type, or of jsonb, is compared with
// collations that no index names. Text search, and extensions such as citext and pg_trgm, fold case
// with the database's collation, whatever the column's is. A coll of 1 stands for opaque functions.
const dependsSQL = `WITH RECURSIVE keys (rel, tab, colls, columns, expressions) AS (
	SELECT indexrelid, indrelid, indcollation::oid[], indkey::int2[], concat(indexprs, indpred) FROM pg_index WHERE indexrelid >= 16384
	UNION ALL SELECT partrelid, partrelid, partcollation::oid[], partattrs::int2[], concat(partexprs) FROM pg_partitioned_table
		WHERE partstrat = 'r' OR partexprs IS NOT NULL OR EXISTS (SELECT FROM pg_collation WHERE oid = ANY (partcollation) AND NOT collisdeterministic)
), types (rel, type) AS (
	SELECT rel, atttypid FROM keys JOIN pg_attribute ON attrelid = tab AND attnum = ANY (columns) WHERE atttypid >= 10000 OR atttypid IN (3802, 3807)
	UNION SELECT rel, atttypid FROM keys JOIN pg_attribute ON attrelid = rel WHERE rel <> tab AND expressions <> ''
	UNION SELECT rel, m[1]::oid FROM keys, regexp_matches(expressions, ':(?:var|const|result|funcresult)type (\d+)', 'g') m
		WHERE expressions <> '' AND (m[1]::oid >= 10000 OR m[1]::oid IN (3802, 3807))
), parts (root, type, coll) AS (
	SELECT DISTINCT type, type, 0::oid FROM types
	UNION SELECT root, part.* FROM parts JOIN pg_type t ON t.oid = type, LATERAL (
		SELECT typbasetype, 0::oid UNION ALL SELECT typelem, 0::oid
		UNION ALL SELECT 0, 100 WHERE t.oid >= 16384 AND typtype = 'b' AND typcategory = 'S'
		UNION ALL SELECT atttypid, attcollation FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
		UNION ALL SELECT rngsubtype, rngcollation FROM pg_range r WHERE t.oid IN (rngtypid, (to_jsonb(r)->>'rngmultitypid')::oid)) part
), classes (rel, family, type) AS (
	SELECT indexrelid, opcfamily, opcintype FROM pg_index JOIN pg_opclass o ON o.oid = ANY (indclass) WHERE o.oid >= 16384
), depends (rel, coll) AS (
	SELECT rel, unnest(colls) FROM keys
	UNION SELECT rel, unnest('{1,100}'::oid[]) FROM keys, regexp_matches(expressions, 'funcid (\d+)', 'g') f WHERE expressions <> '' AND f[1]::oid IN (` + opaqueSQL + `)
	UNION SELECT rel, 100 FROM classes JOIN pg_type t ON t.oid = type WHERE typcategory = 'S' OR typname IN ('ltree', '_ltree')
	UNION SELECT rel, 1 FROM classes JOIN pg_amproc ON amprocfamily = family JOIN pg_proc p ON p.oid = amproc WHERE p.oid >= 16384 AND prolang NOT IN (12, 13)
	UNION SELECT rel, (regexp_matches(expressions, ':inputcollid (\d+)', 'g'))[1]::oid FROM keys WHERE expressions <> ''
	UNION SELECT rel, (regexp_matches(expressions, '` + anyCollation + ` (\d+)', 'g'))[1]::oid FROM keys WHERE expressions LIKE '%{ROW%'
	UNION SELECT rel, CASE WHEN parts.type = 3802 THEN 100 ELSE coll END FROM types JOIN parts ON root = types.type
		WHERE coll <> 0 OR parts.type = 3802 AND EXISTS (SELECT FROM pg_class WHERE oid = rel AND relam IN (0, 403))
) `

// collationsSQL reads through jsonb, because the columns differ between major versions.
const collationsSQL = `SELECT * FROM (SELECT c.oid, current_database()::text, format('%s.%I', collnamespace::regnamespace, collname),
	CASE provider WHEN 'i' THEN 'ICU' WHEN 'b' THEN 'builtin' ELSE 'libc' END AS library,
	coalesce(j->>(p || 'locale'), j->>(p || 'iculocale'), j->>(p || 'collate')) AS locale, coalesce(j->>'datcollversion', j->>'collversion', ''), ''
	FROM pg_collation c,
	LATERAL (SELECT to_jsonb(c), 'coll' WHERE c.oid <> 100 UNION ALL SELECT to_jsonb(d), 'dat' FROM pg_database d WHERE c.oid = 100 AND datname = current_database()) x (j, p),
	coalesce(j->>'datlocprovider', j->>'collprovider', 'c') provider
	WHERE c.oid IN (SELECT coll FROM depends)) used WHERE locale NOT IN ('C', 'POSIX') OR oid = 100 AND library = 'builtin' ORDER BY 3`

// Uses returns the collations that the session's database depends on, except libc's C and POSIX.
func Uses(ctx context.Context, c *pgx.Conn) ([]Use, error) {
	return list(ctx, c, dependsSQL)
}

const referencedSQL = `WITH depends (coll) AS (
	SELECT 100::oid UNION SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND objid >= 16384) `

// Referenced is like Uses, for the database's default and every collation that a user's object names.
func Referenced(ctx context.Context, c *pgx.Conn) ([]Use, error) {
	return list(ctx, c, referencedSQL)
}

func list(ctx context.Context, c *pgx.Conn, depends string) ([]Use, error) {
	rows, _ := c.Query(ctx, depends+collationsSQL)
	uses, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Use])
	for i := 0; i < len(uses) && err == nil; i++ {
		uses[i].Actual, err = actualVersion(ctx, c, uses[i])
	}
	return uses, err
}

func actualVersion(ctx context.Context, c *pgx.Conn, u Use) (version string, err error) {
	var row pgx.Row
	switch {
	case u.OID != DefaultOID:
		row = c.QueryRow(ctx, "SELECT coalesce(pg_collation_actual_version($1), '')", u.OID)
	case major(c) >= 15:
		row = c.QueryRow(ctx, "SELECT coalesce(pg_database_collation_actual_version(oid), '') FROM pg_database WHERE datname = current_database()")
	default: // ask through the collation that initdb made for the same locale
		row = c.QueryRow(ctx, `SELECT coalesce(min(pg_collation_actual_version(oid)), '') FROM pg_collation
			WHERE collprovider = 'c' AND lower(replace(collcollate, '-', '')) = lower(replace($1, '-', ''))`, u.Locale)
	}
	if err = row.Scan(&version); IsUnavailable(err) {
		return Unavailable, nil
	}
	return version, err
}

// IsUnavailable reports whether a login or a version query failed for lack of a locale or of ICU.
func IsUnavailable(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (pg.Routine == "CheckMyDatabase" && pg.Code == "XX000" || slices.Contains([]string{"0A000", "22023"}, pg.Code) && pg.Routine != "set_config_option")
}

func major(c *pgx.Conn) (n int) {
	_, _ = fmt.Sscanf(c.PgConn().ParameterStatus("server_version"), "%d", &n)
	return n
}

// A Dependent is an index, or a partition.
type Dependent struct {
	Name  string // quoted and qualified
	Bound string // a partition's condition on its rows; empty for an index
}

const dependentsSQL = `SELECT c.oid::regclass::text, '' FROM pg_class c JOIN pg_index ON indexrelid = c.oid
	WHERE relkind = 'i' AND relpersistence <> 't' AND indisready AND c.oid IN (SELECT rel FROM depends WHERE coll = ANY ($1))
UNION SELECT relid::text, coalesce(pg_get_partition_constraintdef(relid), 'true')
	FROM depends JOIN pg_partitioned_table ON partrelid = rel, pg_partition_tree(rel) JOIN pg_class c ON c.oid = relid
	WHERE coll = ANY ($1) AND relkind = 'r' AND relpersistence <> 't'
ORDER BY 1`

// Dependents returns what a major upgrade can invalidate in the session's database: what depends
// on the given collations, and what calls functions for which such a dependence cannot be ruled out.
func Dependents(ctx context.Context, c *pgx.Conn, uses []Use) ([]Dependent, error) {
	oids := []uint32{1}
	for _, u := range uses {
		oids = append(oids, u.OID)
	}
	rows, _ := c.Query(ctx, dependsSQL+dependentsSQL, oids)
	return pgx.CollectRows(rows, pgx.RowToStructByPos[Dependent])
}

// bundledSQL selects the collations that can change with the server's programs.
const bundledSQL = `SELECT oid FROM pg_collation WHERE collprovider IN ('i', 'b')
	UNION ALL SELECT 100 FROM pg_database d WHERE datname = current_database() AND to_jsonb(d)->>'datlocprovider' <> 'c'`

const generatedSQL = `SELECT format('%s.%I', attrelid::regclass, attname) FROM pg_attribute
	JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) JOIN pg_class c ON c.oid = attrelid
WHERE attgenerated = 's' AND relkind = 'r' AND relpersistence <> 't' AND EXISTS (
	SELECT FROM regexp_matches(adbin::text, '(funcid|' || CASE WHEN adbin::text LIKE '%{ROW%' THEN '` + anyCollation + `' ELSE 'inputcollid' END || ') (\d+)', 'g') m
	WHERE CASE m[1] WHEN 'funcid' THEN m[2]::oid IN (` + opaqueSQL + `)
	ELSE m[2]::oid IN (` + bundledSQL + `) END)
ORDER BY 1`

// GeneratedColumns returns the stored generated columns that another major version may compute
// differently. It leaves out libc's collations, which come with the operating system.
func GeneratedColumns(ctx context.Context, c *pgx.Conn) ([]string, error) {
	rows, _ := c.Query(ctx, generatedSQL)
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// checksSQL leaves out the many constraints that only test text for equality or length.
const checksSQL = `SELECT format('%I on %s', conname, CASE conrelid WHEN 0 THEN contypid::regtype::text ELSE conrelid::regclass::text END)
FROM pg_constraint WHERE contype = 'c' AND oid >= 16384 AND convalidated AND conislocal
	AND EXISTS (SELECT FROM regexp_matches(conbin::text, '` + anyCollation + ` (\d+)', 'g') m WHERE m[1]::oid IN (` + bundledSQL + `))
	AND (conbin::text ~ '[{](ROWCOMPARE|MINMAX)' OR EXISTS (SELECT FROM regexp_matches(conbin::text, 'funcid (\d+)', 'g') m JOIN pg_proc p ON p.oid = m[1]::oid
		WHERE p.oid >= 16384 OR proname ~ '^(text_|bpchar)[lg][te]$|^(lower|upper|initcap)$|regex|icn?like'))
ORDER BY 1`

// Checks returns the CHECK constraints that another major version may judge differently, because
// they order text or fold its case. Like GeneratedColumns, it leaves out libc's collations.
func Checks(ctx context.Context, c *pgx.Conn) ([]string, error) {
	rows, _ := c.Query(ctx, checksSQL)
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// Refresh records the server's versions for the database and its own collations. Unlike ALTER
// COLLATION, it fires no event trigger.
func Refresh(ctx context.Context, c *pgx.Conn) error {
	sql := "UPDATE pg_collation SET collversion = pg_collation_actual_version(oid) WHERE CASE WHEN oid >= 16384 THEN collversion <> pg_collation_actual_version(oid) END"
	if major(c) >= 15 {
		sql += `; UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid)
			WHERE CASE WHEN datname = current_database() THEN datcollversion <> pg_database_collation_actual_version(oid) END`
	}
	return c.PgConn().Exec(ctx, sql).Close()
}

// Distinct keeps one use of each locale and pair of versions.
func Distinct(uses []Use) []Use {
	key := func(u Use) string { return strings.Join([]string{u.Provider, u.Locale, u.Recorded, u.Actual}, "\x00") }
	uses = slices.Clone(uses)
	slices.SortStableFunc(uses, func(a, b Use) int { return cmp.Compare(key(a), key(b)) })
	return slices.CompactFunc(uses, func(a, b Use) bool { return key(a) == key(b) })
}

// Differs returns the first collation that a member sorts differently from the primary, and the
// primary's version. Where that is unknown, the catalog's stands in.
func Differs(member, primary []Use) (u Use, want string, found bool) {
	for _, u := range member {
		i := slices.IndexFunc(primary, func(p Use) bool { return p.Provider == u.Provider && p.Locale == u.Locale })
		switch {
		case i >= 0 && primary[i].Actual != u.Actual:
			return u, primary[i].Actual, true
		case i < 0 && u.Mismatch():
			return u, u.Recorded, true
		}
	}
	return Use{}, "", false
}
