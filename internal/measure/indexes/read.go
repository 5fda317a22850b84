package indexes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// beginSQL sets nothing that outlasts the transaction, because the session may be a pooler's.
const beginSQL = `BEGIN READ ONLY; SET LOCAL search_path = pg_catalog; SET LOCAL lock_timeout = '1s'; SET LOCAL statement_timeout = '20s';
SET LOCAL jit = off; SET LOCAL quote_all_identifiers = off`

// query reads rows into structs, by the names of the columns.
func query[T any](ctx context.Context, c *pgx.Conn, sql string, args ...any) (rows []T, err error) {
	tx, err := c.BeginTx(ctx, pgx.TxOptions{BeginQuery: beginSQL})
	if err != nil {
		return nil, err
	}
	defer tx.Commit(ctx) //nolint:errcheck // it has changed nothing, and a rollback would count as a failure
	var text []byte
	args = append([]any{pgx.QueryExecModeExec}, args...)
	if err := tx.QueryRow(ctx, "SELECT coalesce(json_agg(r), '[]')::text FROM ("+sql+") r", args...).Scan(&text); err != nil {
		return nil, err
	}
	err = json.Unmarshal(text, &rows)
	return rows, err
}

const serverSQL = `SELECT pg_is_in_recovery() AS standby,
 pg_is_in_recovery() OR EXISTS (SELECT FROM pg_stat_replication) OR EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical') AS replicated,
 ARRAY(SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND NOT datistemplate ORDER BY 1) AS databases`

type serverFacts struct {
	Standby, Replicated bool
	Databases           []string
}

// firstUserOID is above the OIDs that initdb assigns.
const firstUserOID = "16384"

// countersSQL locks no table. A crash, a rebuild and an upgrade set the time of each shared reset, and
// pg_stat_reset and its relatives that of the database. The verb stands for the time of an index's last scan.
const countersSQL = `SELECT now() AS at, greatest(d.stats_reset, s.reset) AS since,
 concat_ws(' ', d.datid, extract(epoch FROM s.reset), extract(epoch FROM d.stats_reset)) AS generation,
 current_setting('track_counts')::bool AND NOT EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) c
  WHERE setdatabase IN (0, d.datid) AND c ~* '^track_counts=(of|f|n|0)') AS counting,
 (WITH RECURSIVE part (root, oid) AS (
   SELECT oid, oid FROM pg_class WHERE relkind IN ('i', 'I') AND NOT relispartition AND relpersistence <> 't' AND oid >= ` + firstUserOID + `
    AND oid IN (SELECT indexrelid FROM pg_index WHERE indisvalid AND NOT indisunique)
   UNION ALL SELECT root, inhrelid FROM part JOIN pg_inherits ON inhparent = part.oid)
  SELECT json_agg(c) FROM (SELECT root::int8 AS oid, sum(pg_stat_get_numscans(oid)) AS scans, max(%s) AS lastscan FROM part GROUP BY root) c) AS counters
FROM pg_stat_database d, (SELECT least(a.stats_reset, b.stats_reset) AS reset FROM pg_stat_archiver a, pg_stat_bgwriter b) s WHERE datname = current_database()`

func readCounters(ctx context.Context, c *pgx.Conn) (reading, error) {
	lastScan := "pg_stat_get_lastscan(oid)"
	if pgsession.Major(c) < 16 {
		lastScan = "NULL::timestamptz"
	}
	rows, err := query[reading](ctx, c, fmt.Sprintf(countersSQL, lastScan))
	if err != nil || len(rows) == 0 {
		return reading{}, err
	}
	return rows[0], nil
}

// tablesSQL includes TOAST tables only where an interrupted rebuild has left an index on them.
const tablesSQL = `SELECT c.oid::int8 AS oid, format('%I.%I', nspname, relname) AS name, nspname AS schema, relname AS relation,
 (SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid AND relispartition) AS parent, relkind = 'p' AS partitioned, relkind = 'f' AS foreign,
 EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') AS extension,
 reltuples * s.pages / greatest(relpages, 1) AS rows, s.pages, relrowsecurity AS rowsecurity, pg_stat_get_tuples_deleted(c.oid) AS deletes, pg_stat_get_numscans(c.oid) AS seqscans,
 (SELECT json_agg(json_build_object('name', quote_ident(conname), 'references', confrelid::int8, 'inherited', conparentid <> 0, 'columns',
   ARRAY(SELECT quote_ident(attname) FROM unnest(conkey) WITH ORDINALITY k (attnum, n) JOIN pg_attribute a USING (attnum) WHERE attrelid = c.oid ORDER BY n)) ORDER BY conname)
  FROM pg_constraint WHERE conrelid = c.oid AND contype = 'f') AS foreignkeys
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace,
 LATERAL (SELECT pg_relation_size(c.oid) / current_setting('block_size')::int AS pages) s WHERE c.oid >= ` + firstUserOID + ` AND relpersistence <> 't'
 AND (relkind IN ('r', 'p', 'm', 'f') OR c.oid IN (SELECT indrelid FROM pg_index WHERE NOT indisvalid)) ORDER BY 2`

// indexesSQL drops the rows of indexes that have gone since its snapshot.
const indexesSQL = `SELECT indexrelid::int8 AS oid, indrelid::int8 AS table, format('%I.%I', nspname, relname) AS name, amname AS method,
 (SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = indexrelid) AS parent, relkind = 'I' AS partitioned,
 (SELECT json_agg(json_build_object('column', pg_get_indexdef(indexrelid, k + 1, false), 'order', concat_ws(' ', indclass[k], indcollation[k], indoption[k],
   (SELECT attoptions FROM pg_attribute WHERE attrelid = indexrelid AND attnum = k + 1))) ORDER BY k) FROM generate_series(0, indnkeyatts - 1) k) AS keys,
 ARRAY(SELECT pg_get_indexdef(indexrelid, k, false) FROM generate_series(indnkeyatts + 1, indnatts) k) AS included,
 pg_get_expr(indpred, indrelid) AS predicate, pg_relation_size(indexrelid) AS bytes, indisvalid AS valid, indislive AS live, indisunique AS unique,
 CASE WHEN NOT indisvalid THEN to_jsonb(x) -> 'indnullsnotdistinct' END AS nullsequal, indisunique OR indisexclusion OR indisreplident OR indisclustered AS needed
FROM pg_index x JOIN pg_class c ON c.oid = indexrelid JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_am a ON a.oid = relam
WHERE indexrelid >= ` + firstUserOID + ` AND CASE WHEN relpersistence <> 't' THEN pg_relation_size(indexrelid) IS NOT NULL END ORDER BY 3`

func readCatalog(ctx context.Context, c *pgx.Conn, database string) (*catalog, error) {
	tables, err := query[*table](ctx, c, tablesSQL)
	if err != nil {
		return nil, err
	}
	indexes, err := query[*index](ctx, c, indexesSQL)
	return newCatalog(database, tables, indexes), err
}

// columnsSQL reads how frequent the common values are, and not the values.
const columnsSQL = `SELECT c.oid::int8 AS table, a.attname AS name, quote_ident(a.attname) AS quoted, typname IN ('text', 'varchar') AS text,
 typtype = 'e' OR typname IN ('int2', 'int4', 'int8', 'numeric', 'float8', 'bool', 'text', 'varchar', 'citext', 'uuid', 'inet', 'date', 'timestamp', 'timestamptz') AS sortable,
 typname IN ('text', 'varchar', 'citext') AND atttypmod NOT BETWEEN 0 AND 600 AS unbounded, abs(correlation) >= 0.5 AS ordered,
 avg_width AS width, null_frac AS nulls,
 m.squares + greatest(1 - null_frac - m.total, 0) ^ 2 / greatest(CASE WHEN n_distinct < 0 THEN -n_distinct * reltuples ELSE n_distinct END - m.count, 1) AS share
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute a ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid
 JOIN pg_stats s ON schemaname = nspname AND tablename = relname AND s.attname = a.attname AND NOT inherited,
 LATERAL (SELECT coalesce(sum(f * f), 0) AS squares, coalesce(sum(f), 0) AS total, count(*) FROM unnest(most_common_freqs) f) m
WHERE c.oid = ANY ($1::int8[]::oid[])`

const (
	statementsFunctionSQL = `SELECT oid::regproc::text AS name FROM pg_proc WHERE current_setting('pg_stat_statements.max', true) IS NOT NULL
 AND (proname = '` + postgres.StatementsFunction + `' AND pronamespace = 11
  OR proname = 'pg_stat_statements' AND oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e'))`

	// statementsSQL returns those that recur, and take long enough for an index to matter. The verb stands for the function.
	statementsSQL = `SELECT datname AS database, rolname AS role, query AS text, calls, mean_exec_time AS ms, min_exec_time AS fastest_ms, rows::float8 / calls AS rows,
 (shared_blks_hit + shared_blks_read)::float8 / calls AS pages, shared_blks_read::float8 / calls AS reads
FROM %s(true) JOIN pg_database d ON d.oid = dbid JOIN pg_roles r ON r.oid = userid
WHERE calls >= 5 AND total_exec_time >= 250 AND mean_exec_time >= 2 AND shared_blks_hit + shared_blks_read >= 100 * calls AND octet_length(query) <= 16384
ORDER BY total_exec_time DESC LIMIT 300`
)

var errNoStatements = errors.New("pg_stat_statements is not loaded, or no database has the extension")

func readStatements(ctx context.Context, c *pgx.Conn) ([]Statement, error) {
	functions, err := query[struct{ Name string }](ctx, c, statementsFunctionSQL)
	if err != nil {
		return nil, err
	}
	if len(functions) == 0 {
		return nil, errNoStatements
	}
	return query[Statement](ctx, c, fmt.Sprintf(statementsSQL, functions[0].Name))
}

// invalidSQL locks no table. A concurrent build holds this lock on its table, and a concurrent drop or
// rebuild on the index too. A standby sees neither.
const invalidSQL = `SELECT pg_catalog.format('%I.%I', nspname, relname) FROM pg_catalog.pg_index
JOIN pg_catalog.pg_class c ON c.oid = indexrelid JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
WHERE NOT indisvalid AND relkind = 'i' AND relpersistence <> 't' AND NOT pg_catalog.pg_is_in_recovery() AND NOT EXISTS (SELECT FROM pg_catalog.pg_locks l
 WHERE database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()) AND mode = 'ShareUpdateExclusiveLock' AND granted
 AND (relation = indexrelid OR relation = indrelid AND pid IN (SELECT pid FROM pg_catalog.pg_stat_progress_create_index))) ORDER BY 1`

// ListInvalid returns the invalid indexes of a session's database, as schema.index. It leaves out those
// that are being built or dropped, and partitioned ones that wait for their partitions.
func ListInvalid(ctx context.Context, c *pgx.Conn) (names []string, err error) {
	for range 2 { // a build can end between the statement's snapshot and its look at the locks
		rows, _ := c.Query(ctx, invalidSQL) // CollectRows returns the error
		names, err = pgx.CollectRows(rows, pgx.RowTo[string])
		if len(names) == 0 {
			break
		}
	}
	return names, err
}
