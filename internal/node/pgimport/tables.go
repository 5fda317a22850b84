//go:build linux

package pgimport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"
)

// Fragments of catalog queries. They expect pg_class as c and pg_namespace as n.
const (
	userRelationsSQL = `pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace AND nspname !~ '^pg_' AND nspname <> 'information_schema' AND NOT ` + excludedSQL
	relationNameSQL  = `format('%I.%I', nspname, relname)`
	inExtensionSQL   = `EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')`
	// An extension creates its own relations. pg_dump copies only the rows that it marks as configuration.
	hasUserDataSQL = `(NOT ` + inExtensionSQL + ` OR c.oid IN (SELECT unnest(extconfig) FROM pg_extension))`

	// excludedSetting holds the schemas of --exclude-schema in each session on the source.
	excludedSetting = "holdfast.excluded_schemas"
	excludedSQL     = `(nspname = ANY (coalesce(current_setting('` + excludedSetting + `', true), '{}')::name[]))`
	// An extension e is excluded with the schema that holds it, or with one that it has created.
	excludedExtensionSQL = `EXISTS (SELECT FROM pg_namespace n WHERE ` + excludedSQL + ` AND (n.oid = e.extnamespace
		OR EXISTS (SELECT FROM pg_depend WHERE classid = n.tableoid AND objid = n.oid AND refobjid = e.oid AND deptype = 'e')))`
)

// table is a table or leaf partition that holds rows.
type table struct {
	Name        string   // quoted
	Columns     []string // quoted, by name
	Stored      []string // without generated columns
	Filter      string   // the WHERE clause of an extension's configuration table
	Bytes       int64    // set by routeTables, for tables that are copied at the cutover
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

const tablesSQL = `SELECT ` + relationNameSQL + ` AS name, a.columns, a.stored,
	coalesce((SELECT extcondition[array_position(extconfig, c.oid)] FROM pg_extension WHERE c.oid = ANY (extconfig)), '') AS filter,
	relpages AS pages, reltuples AS rows, pg_get_userbyid(relowner) ~ '` + providerRoles + `' AND NOT pg_has_role(relowner, 'USAGE') AS reserved,
	EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND (indexprs IS NOT NULL OR indpred IS NOT NULL)) AS expressions,
	` + lookupsSQL + ` AS lookups, relpersistence = 'u' AS unlogged, ` + inExtensionSQL + ` AS extension,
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
FROM ` + userRelationsSQL + `
CROSS JOIN LATERAL (SELECT array_agg(quote_ident(attname) ORDER BY attname) AS columns,
	array_agg(quote_ident(attname) ORDER BY attname) FILTER (WHERE attgenerated = '') AS stored
	FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) a
LEFT JOIN pg_index k ON k.indrelid = c.oid AND k.indisvalid AND k.indimmediate
	AND (relreplident = 'd' AND k.indisprimary OR relreplident = 'i' AND k.indisreplident)
WHERE relkind = 'r' AND ` + hasUserDataSQL + ` ORDER BY relpages DESC, 1`

// listTables returns the largest table first.
func listTables(ctx context.Context, c *pgx.Conn, publication string) ([]table, error) {
	tables, err := records[table](ctx, c, tablesSQL, publication)
	if err != nil {
		return nil, fmt.Errorf("list the source's tables: %w", err)
	}
	return tables, nil
}

// route says how a table's changes reach the target.
type route int

const (
	replicated route = iota
	copiedAtCutover
	keyless // publishing it would make the application's updates and deletes fail
)

// route decides for a table. comparable is false if a column's type has no equality operator.
func (t table) route(comparable bool) route {
	switch {
	case t.Unlogged || t.Extension || t.Reserved || t.GeneratedKey || len(t.Stored) == 0:
		return copiedAtCutover
	case t.HasKey || t.FullIdentity && (t.HasPrimary || comparable):
		return replicated
	case t.FullIdentity:
		return copiedAtCutover
	}
	return keyless
}

// identitySQL gives the table the best replica identity that needs no new index.
func (t table) identitySQL() string {
	if t.UniqueIndex != "" {
		return "ALTER TABLE " + t.Name + " REPLICA IDENTITY USING INDEX " + t.UniqueIndex + ";"
	}
	return "ALTER TABLE " + t.Name + " REPLICA IDENTITY FULL;"
}

// routeTables groups tables by their route. c must not be in a transaction.
func routeTables(ctx context.Context, c *pgx.Conn, tables []table) (map[route][]table, error) {
	routes := map[route][]table{}
	for _, t := range tables {
		comparable := true
		if t.route(true) != t.route(false) { // DISTINCT needs the same operators as the apply worker
			err := execAll(ctx, c, t.preludeSQL()+"SELECT DISTINCT "+strings.Join(t.Columns, ", ")+" FROM ONLY "+t.Name+" WHERE false")
			if comparable = err == nil; !comparable && !refusedByServer(err) {
				return nil, err
			}
		}
		r := t.route(comparable)
		if r == copiedAtCutover {
			var err error
			if t.Bytes, err = value[int64](ctx, c, "SELECT coalesce(pg_table_size($1::regclass), 0)", t.Name); err != nil && !refusedByServer(err) {
				return nil, err
			}
		}
		routes[r] = append(routes[r], t)
	}
	return routes, nil
}

func tableNames(tables []table) (names []string) {
	for _, t := range tables {
		names = append(names, t.Name)
	}
	return names
}

// splitTables separates the tables that the subscription keeps current from all others.
func splitTables(ctx context.Context, p pair, name string) (streamed, others []table, err error) {
	tables, err := listTables(ctx, p.source, name)
	if err != nil {
		return nil, nil, err
	}
	subscribed, err := column[string](ctx, p.target, `SELECT `+relationNameSQL+` FROM `+userRelationsSQL+` JOIN pg_subscription_rel ON srrelid = c.oid
		JOIN pg_subscription s ON s.oid = srsubid WHERE subname = $1 AND srsubstate = 'r'`, name)
	slices.Sort(subscribed)
	for _, t := range tables {
		if _, found := slices.BinarySearch(subscribed, t.Name); found && t.Published {
			streamed = append(streamed, t)
		} else {
			others = append(others, t)
		}
	}
	return streamed, others, err
}

// preludeSQL must precede a query of the table, in the same transaction. The planner inlines the
// functions of its indexes, and those of some extensions, such as earthdistance 1.1, need their schema
// in the search_path. The session caches the result, so the query itself keeps the fixed search_path.
func (t table) preludeSQL() string {
	if !t.Expressions {
		return ""
	}
	return `SELECT set_config('search_path', concat_ws(', ', 'pg_catalog', string_agg(DISTINCT extnamespace::regnamespace::text, ', '), 'pg_temp'), true) FROM pg_extension;
		SELECT FROM ONLY ` + t.Name + ` LIMIT 0; SET LOCAL search_path = pg_catalog, pg_temp; `
}

// checksum is the number of rows and the sum of their 64-bit hashes, so their order does not matter.
func checksum(ctx context.Context, t table, c *pgx.Conn, columns []string) (string, error) {
	return checksumOf(ctx, t, c, columns, "ONLY "+t.Name+" "+t.Filter)
}

func checksumOf(ctx context.Context, t table, c *pgx.Conn, columns []string, rows string) (string, error) {
	result, err := c.PgConn().Exec(ctx, t.preludeSQL()+`SELECT count(*) || '/' || coalesce(sum(hashtextextended(ROW(`+strings.Join(columns, ", ")+
		`)::text COLLATE "C", 0)), 0) FROM `+rows).ReadAll()
	if err != nil {
		return "", fmt.Errorf("read table %s: %w", pretty(t.Name), err)
	}
	return string(result[len(result)-1].Rows[0][0]), nil
}

// checksums reads both sides at the same time.
func checksums(ctx context.Context, t table, p pair) (sourceSum, targetSum string, err error) {
	var both errgroup.Group
	both.Go(func() (err error) {
		sourceSum, err = checksum(ctx, t, p.source, t.pauseCronJobs(t.Columns))
		return err
	})
	both.Go(func() (err error) {
		targetSum, err = checksum(ctx, t, p.target, t.Columns)
		return err
	})
	err = both.Wait()
	return sourceSum, targetSum, err
}

var repeatableRead = pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}

// syncTable replaces the target's rows with the source's if they differ, and checks the result.
func syncTable(ctx context.Context, t table, p pair) error {
	return pgx.BeginTxFunc(ctx, p.source, repeatableRead, func(pgx.Tx) error {
		want, got, err := checksums(ctx, t, p)
		if err != nil || want == got {
			return err
		}
		return quietly(ctx, p.target, t.Name, func() error {
			if err := replaceRows(ctx, t, p, "DELETE FROM ONLY "+t.Name+" "+t.Filter, "", 0); err != nil {
				return err
			}
			if err := execAll(ctx, p.target, sessionSettings.SQL()); err != nil {
				return err
			}
			if got, err = checksum(ctx, t, p.target, t.Columns); err == nil && got != want {
				err = mismatch([]string{t.Name})
			}
			return err
		})
	})
}

// fillTable copies a table that was just created. It takes all rows if limit is 0.
func fillTable(ctx context.Context, t table, p pair, limit int) error {
	if t.Extension { // its script may have added rows and triggers
		return quietly(ctx, p.target, t.Name, func() error { return replaceRows(ctx, t, p, "DELETE FROM ONLY "+t.Name+" "+t.Filter, "", limit) })
	}
	// Frozen rows spare the new database a vacuum that rewrites every page.
	return pgx.BeginFunc(ctx, p.target, func(pgx.Tx) error { return replaceRows(ctx, t, p, "TRUNCATE ONLY "+t.Name, ", FREEZE", limit) })
}

// sampleRows estimates how many rows fit in the given space.
func sampleRows(t table, bytes int64) int {
	const pageSize, unknown, most = 8192, 100, 1000
	if t.Pages <= 0 || t.Rows <= 0 {
		return unknown
	}
	return int(min(max(t.Rows*float64(bytes)/float64(t.Pages*pageSize), 1), most))
}

// replaceRows empties the target's table with a statement, and streams the source's rows into it. The
// target must be in a transaction, for the rest of which it has the database's own settings.
func replaceRows(ctx context.Context, t table, p pair, empty, moreOptions string, limit int) error {
	if err := execAll(ctx, p.target, empty+"; "+ownSettingsSQL); err != nil {
		return fmt.Errorf("empty table %s: %w", pretty(t.Name), err)
	}
	into, options := t.Name, " (ENCODING "+literal(p.target.PgConn().ParameterStatus("server_encoding"))
	if len(t.Stored) > 0 {
		into += " (" + strings.Join(t.Stored, ", ") + ")"
	}
	from, query := into, "SELECT "+strings.Join(t.pauseCronJobs(t.Stored), ", ")+" FROM ONLY "+t.Name+" "+t.Filter
	if limit > 0 {
		from = fmt.Sprintf("(%s LIMIT %d)", query, limit)
	} else if t.Extension {
		from = "(" + query + ")"
	}
	if from != into && t.Expressions {
		if err := execAll(ctx, p.source, t.preludeSQL()); err != nil {
			return fmt.Errorf("read table %s: %w", pretty(t.Name), err)
		}
	}
	r, w := io.Pipe()
	var reader errgroup.Group
	reader.Go(func() error {
		buffer := bufio.NewWriterSize(w, 64<<10) // the source sends each row as a message
		_, err := p.source.PgConn().CopyTo(ctx, buffer, "COPY "+from+" TO STDOUT"+options+")")
		if err == nil {
			err = buffer.Flush()
		}
		w.CloseWithError(err)
		return err
	})
	_, err := p.target.PgConn().CopyFrom(ctx, r, "COPY "+into+" FROM STDIN"+options+moreOptions+")")
	if limit > 0 && refusedByServer(err) { // a COPY that is cut short closes the source's session
		_, _ = io.Copy(io.Discard, r) // the reader returns its error
	}
	r.CloseWithError(io.ErrClosedPipe)
	if readErr := reader.Wait(); readErr != nil && (err == nil || !errors.Is(readErr, io.ErrClosedPipe)) {
		err = readErr // the target's error only repeats it
	}
	if err != nil {
		return fmt.Errorf("copy table %s: %w", pretty(t.Name), err)
	}
	return nil
}

// eachTable spreads work over the pairs.
func eachTable(ctx context.Context, pairs []pair, tables []table, work func(context.Context, pair, table) error) error {
	queue := make(chan table, len(tables))
	for _, t := range tables {
		queue <- t
	}
	close(queue)
	workers, ctx := errgroup.WithContext(ctx)
	for _, p := range pairs {
		workers.Go(func() error {
			for t := range queue {
				if err := work(ctx, p, t); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return workers.Wait()
}
