package undo

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/diskguard"
)

// Every name in this file's types is quoted for SQL, and qualified where it has a schema.

// relation is a row of pg_class.
type relation struct {
	OID, File    uint32
	Name, Schema string
	Kind         string // relkind
	Root         uint32 // the top of its partitions, or OID
	Table        uint32 // for an index or a TOAST table, the table that it serves; otherwise OID

	DroppedColumns int

	Unlogged, Populated, OfSuperuser bool
}

func (r relation) isTable() bool { return (r.Kind == "r" || r.Kind == "p") && r.OID >= firstUserOID }

// only is the table in a FROM clause, with its partitions and without its inheriting tables.
func (r relation) only() string {
	if r.Kind == "p" {
		return r.Name
	}
	return "ONLY " + r.Name
}

// catalog has a database's relations by OID.
type catalog map[uint32]relation

const relationsSQL = `SELECT c.oid, coalesce(pg_relation_filenode(c.oid), 0), format('%I.%I', nspname, c.relname), quote_ident(nspname), c.relkind::text,
		CASE WHEN c.relispartition THEN pg_partition_root(c.oid)::oid ELSE c.oid END, coalesce(owner.oid, indrelid, c.oid),
		(SELECT count(*) FROM pg_attribute WHERE attrelid = c.oid AND attisdropped), c.relpersistence = 'u', c.relispopulated, rolsuper
	FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_roles r ON r.oid = c.relowner
		LEFT JOIN pg_index ON indexrelid = c.oid LEFT JOIN pg_class owner ON owner.reltoastrelid = coalesce(indrelid, c.oid)
	WHERE c.relpersistence <> 't'`

func readCatalog(ctx context.Context, admin *pgx.Conn) (catalog, error) {
	rows, _ := admin.Query(ctx, relationsSQL) // CollectRows returns the error
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[relation])
	if err != nil {
		return nil, fmt.Errorf("list the tables: %w", err)
	}
	c := catalog{}
	for _, r := range all {
		c[r.OID] = r
	}
	return c, nil
}

func (c catalog) byFile() map[uint32]relation {
	files := map[uint32]relation{}
	for _, r := range c {
		if r.File != 0 {
			files[r.File] = r
		}
	}
	return files
}

// sorted returns the relations by name.
func (c catalog) sorted(wanted func(relation) bool) (all []relation) {
	for _, r := range c {
		if wanted(r) {
			all = append(all, r)
		}
	}
	slices.SortFunc(all, func(a, b relation) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// leaves returns the partitions of a table that hold rows, or else the table itself.
func (c catalog) leaves(root uint32) []relation {
	return c.sorted(func(r relation) bool { return r.Root == root && r.Kind == "r" })
}

// details describe one table.
type details struct {
	Columns     []column
	Uniques     []unique // the primary key first
	Checks      []check
	ForeignKeys []foreignKey // from and to the table and its partitions
	Triggers    []trigger    // those that fire for a replica too
}

type column struct {
	Number              int
	Name, Type, Collate string
	TypeOID             uint32
	TypeModifier        int
	Default             string // or the expression of a generated column
	Missing             string // the literal that older rows got when it was added, as long as PostgreSQL knows it
	Identity, Generated string // attidentity and attgenerated
	NotNull, Inherited  bool
}

// cast turns an expression of text into a value of the column.
func (c column) cast(text string) string { return "(" + text + ")::" + c.Type + c.Collate }

// fromSequence reports whether the column's default uses up a number.
func (c column) fromSequence() bool {
	return c.Identity != "" || strings.Contains(c.Default, "nextval(")
}

func (c column) isTime() bool { return strings.HasPrefix(c.Type, "timestamp") }

// holds reports whether c, a later state of the column, takes the values of earlier unchanged.
func (c column) holds(earlier column) bool {
	const text, varchar = 25, 1043
	unlimited := c.TypeOID == text || c.TypeOID == varchar && c.TypeModifier == -1
	widened := c.TypeOID == varchar && earlier.TypeModifier != -1 && c.TypeModifier > earlier.TypeModifier
	isSame := c.TypeOID == earlier.TypeOID && c.TypeModifier == earlier.TypeModifier
	return (isSame || earlier.TypeOID == varchar && (unlimited || widened)) && c.Generated == earlier.Generated
}

func (d details) column(number int) (column, bool) {
	i := slices.IndexFunc(d.Columns, func(c column) bool { return c.Number == number })
	if i < 0 {
		return column{}, false
	}
	return d.Columns[i], true
}

// unique is a unique index or an exclusion constraint.
type unique struct {
	Name        string
	Columns     []int // 0 for an expression
	Expressions []string
	Operators   []string
	Predicate   string

	Excludes, Deferrable, NullsEqual bool
}

type check struct {
	OID                          uint32
	Name, Expression, Definition string
	Local, Validated             bool
}

type foreignKey struct {
	Name          string
	Child, Parent keySide
	// Operators compare a parent's column with a child's.
	Operators []string
	Temporal  bool
}

type keySide struct {
	OID     uint32
	Columns []string
	Bound   string // the condition for the rows of a partition, or "true"
}

type trigger struct {
	Table      uint32
	Name, Mode string
}

const operatorSQL = `(SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname) FROM pg_operator WHERE oid = `

func keySideSQL(table, columns string) string {
	return `jsonb_build_object('oid', ` + table + `::int8, 'bound', coalesce(pg_get_partition_constraintdef(` + table + `), 'true'),
		'columns', ARRAY(SELECT quote_ident(attname) FROM unnest(` + columns + `) WITH ORDINALITY k (number, n)
			JOIN pg_attribute ON attrelid = ` + table + ` AND attnum = k.number ORDER BY k.n))`
}

var detailsSQL = `WITH tree AS (SELECT $1::oid AS oid UNION SELECT relid FROM pg_partition_tree($1::oid))
SELECT jsonb_build_object(
'columns', ARRAY(SELECT jsonb_build_object('number', attnum, 'name', quote_ident(attname), 'type', format_type(atttypid, atttypmod),
		'collate', CASE WHEN attcollation <> typcollation THEN ' COLLATE ' || attcollation::regcollation ELSE '' END,
		'typeoid', atttypid::int8, 'typemodifier', atttypmod, 'default', coalesce(pg_get_expr(adbin, adrelid), ''),
		'missing', CASE WHEN atthasmissing THEN quote_nullable((attmissingval::text::text[])[1]) END, 'identity', attidentity::text, 'generated', attgenerated::text, 'notnull', attnotnull, 'inherited', attinhcount > 0)
	FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
	WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
'uniques', ARRAY(SELECT jsonb_build_object('name', quote_ident(c.relname), 'columns', parts.columns, 'expressions', parts.expressions, 'operators', parts.operators,
		'predicate', coalesce(pg_get_expr(indpred, indrelid), 'true'), 'excludes', indisexclusion, 'deferrable', NOT indimmediate,
		'nullsequal', coalesce(to_jsonb(i) -> 'indnullsnotdistinct', 'false'))
	FROM pg_index i JOIN pg_class c ON c.oid = indexrelid LEFT JOIN pg_constraint x ON x.conindid = indexrelid AND x.conexclop IS NOT NULL,
		LATERAL (SELECT array_agg(indkey[k - 1] ORDER BY k) AS columns,
			array_agg('(' || pg_get_indexdef(indexrelid, k, false) || ')' || coalesce(' COLLATE ' || nullif(indcollation[k - 1], 0)::regcollation, '') ORDER BY k) AS expressions,
			array_agg(` + operatorSQL + `coalesce(x.conexclop[k], (SELECT amopopr FROM pg_opclass o JOIN pg_amop ON amopfamily = opcfamily
				AND amoplefttype = opcintype AND amoprighttype = opcintype AND amopstrategy = 3 WHERE o.oid = indclass[k - 1]))) ORDER BY k) AS operators
			FROM generate_series(1, indnkeyatts) k) parts
	WHERE indrelid = $1::oid AND (indisunique OR indisexclusion) AND indisvalid ORDER BY NOT indisprimary, indexrelid),
'checks', ARRAY(SELECT jsonb_build_object('oid', oid::int8, 'name', quote_ident(conname), 'expression', pg_get_expr(conbin, conrelid),
		'definition', pg_get_constraintdef(oid), 'local', conislocal, 'validated', convalidated)
	FROM pg_constraint k WHERE conrelid = $1::oid AND contype = 'c' AND to_jsonb(k) -> 'conenforced' IS DISTINCT FROM 'false' ORDER BY oid),
'foreignkeys', ARRAY(SELECT jsonb_build_object('name', quote_ident(conname), 'child', ` + keySideSQL("conrelid", "conkey") + `, 'parent', ` + keySideSQL("confrelid", "confkey") + `,
		'operators', ARRAY(SELECT ` + operatorSQL + `o.op) FROM unnest(conpfeqop) WITH ORDINALITY o (op, n) ORDER BY o.n),
		'temporal', coalesce(to_jsonb(k) -> 'conperiod', 'false'))
	FROM pg_constraint k WHERE contype = 'f' AND conparentid = 0 AND to_jsonb(k) -> 'conenforced' IS DISTINCT FROM 'false'
		AND (conrelid IN (TABLE tree) OR confrelid IN (TABLE tree)) ORDER BY oid),
'triggers', ARRAY(SELECT jsonb_build_object('table', tgrelid::int8, 'name', quote_ident(tgname), 'mode', CASE tgenabled WHEN 'A' THEN 'ALWAYS' ELSE 'REPLICA' END)
	FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid WHERE tgrelid IN (TABLE tree) AND tgenabled IN ('A', 'R') AND (relkind = 'r' OR tgtype & 1 = 0)
		AND tgfoid IS DISTINCT FROM ` + diskguard.FunctionOID + ` ORDER BY pg_trigger.oid))`

func readDetails(ctx context.Context, admin *pgx.Conn, table uint32) (d details, err error) {
	if err := admin.QueryRow(ctx, detailsSQL, table).Scan(&d); err != nil {
		return d, fmt.Errorf("describe the table with OID %d: %w", table, err)
	}
	return d, nil
}

// keys returns the unique indexes that identify a row.
func (d details) keys() []unique {
	return slices.DeleteFunc(slices.Clone(d.Uniques), func(u unique) bool {
		return u.Excludes || u.Predicate != "true" || slices.ContainsFunc(u.Columns, func(number int) bool {
			c, _ := d.column(number)
			return !c.NotNull || c.Generated != ""
		})
	})
}

func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

// asText is what the type's output function gives. A cast could be a user's, and IS NULL looks into a composite value.
func asText(value string) string {
	return "CASE WHEN pg_catalog.num_nulls(" + value + ") = 0 THEN pg_catalog.format('%s', " + value + `) COLLATE pg_catalog."C" END`
}

// joined formats each item with its position, which counts from 1 as in an SQL array.
func joined[T any](items []T, separator string, format func(int, T) string) string {
	parts := make([]string, len(items))
	for i, item := range items {
		parts[i] = format(i+1, item)
	}
	return strings.Join(parts, separator)
}

func list[T any](items []T, format func(int, T) string) string { return joined(items, ", ", format) }
func all[T any](items []T, format func(int, T) string) string  { return joined(items, " AND ", format) }

func names(columns []column) string {
	return list(columns, func(_ int, c column) string { return c.Name })
}

// textArray is the row t as an array of its columns' texts.
func textArray(columns []column) string {
	return "ARRAY[" + list(columns, func(_ int, c column) string { return asText("t." + c.Name) }) + "]::pg_catalog.text[]"
}
