package explain

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// A Table has the facts that tell why a plan is costly.
type Table struct {
	Schema, Name string
	Pages        float64
	// Rows is the larger of the planner's and the statistics' estimate. Changed counts the rows since the last ANALYZE.
	Rows, Dead, Changed float64
	// VacuumedLately says that autovacuum comes about as often as it can.
	VacuumedLately bool
	// Indexed has the first column of each valid index without a predicate.
	Indexed []string
	// Referenced has the foreign keys to it whose tables are large and lack an index for them, as in CREATE INDEX. The largest is first.
	Referenced []string
}

func (t Table) String() string { return t.Schema + "." + t.Name }

const tablesSQL = `SELECT nspname::text, relname::text, (pg_relation_size(c.oid) / 8192)::float8, greatest(reltuples, pg_stat_get_live_tuples(c.oid))::float8,
 pg_stat_get_dead_tuples(c.oid)::float8, pg_stat_get_mod_since_analyze(c.oid)::float8, (pg_stat_get_last_autovacuum_time(c.oid) > now() - interval '3 min') IS TRUE,
 ARRAY(SELECT attname::text FROM pg_index JOIN pg_attribute ON (attrelid, attnum) = (indrelid, indkey[0]) WHERE indrelid = c.oid AND indisvalid AND indpred IS NULL),
 ARRAY(SELECT format('%s (%s)', conrelid::regclass, (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute WHERE attrelid = conrelid AND attnum = ANY (conkey)))
  FROM pg_constraint JOIN pg_class r ON r.oid = conrelid WHERE contype = 'f' AND confrelid = c.oid AND r.relkind = 'r' AND greatest(r.relpages, pg_stat_get_live_tuples(r.oid) / 100) >= 100
  AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = conrelid AND indisvalid AND indkey[0] = ANY (conkey)) ORDER BY r.relpages DESC)
 FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE (nspname, relname) IN (SELECT * FROM unnest($1::name[], $2::name[])) ORDER BY 3 DESC LIMIT 20`

// Tables returns the largest of the tables that these steps read or write.
func (s *Session) Tables(ctx context.Context, steps []Node) ([]Table, error) {
	var schemas, names []string
	for _, n := range steps {
		if n.Table != "" {
			schemas, names = append(schemas, n.Schema), append(names, n.Table)
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	defer s.end(ctx)
	if err := s.begin(ctx); err != nil {
		return nil, err
	}
	_, _ = s.conn.Exec(ctx, "SET LOCAL search_path = pg_catalog") // after a failure, the query fails too
	rows, _ := s.conn.Query(ctx, tablesSQL, pgx.QueryExecModeExec, schemas, names)
	tables, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Table])
	if err != nil {
		return nil, fmt.Errorf("read the tables' statistics: %w", err)
	}
	return tables, nil
}

// passive steps come and go with small changes of an estimate, and leave the way to the rows as it is.
var passive = map[string]bool{"Gather": true, "Gather Merge": true, "Hash": true, "Materialize": true, "Memoize": true, "Result": true, "Subquery Scan": true}

// Shape returns the steps as indented lines, without estimates or conditions. Equal shapes reach the rows in the same way.
func (p Plan) Shape() string {
	const mostLines = 16
	lines := p.Root.shape("")
	if len(lines) > mostLines {
		lines = append(lines[:mostLines-1], "…")
	}
	return strings.Join(lines, "\n")
}

func (n Node) shape(parent string) (lines []string) {
	if passive[n.Type] && len(n.Children) > 0 || n.Type == "Aggregate" && parent == n.Type { // the second is a worker's part
		for _, child := range n.Children {
			lines = append(lines, child.shape(parent)...)
		}
		return lines
	}
	line := n.Type
	if n.Index != "" {
		line += " using " + n.Index
	}
	if n.Table != "" {
		line += " on " + n.Table
	}
	lines = []string{line}
	for _, child := range n.Children {
		for _, line := range child.shape(n.Type) {
			lines = append(lines, "  "+line)
		}
	}
	return lines
}
