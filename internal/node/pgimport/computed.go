//go:build linux

package pgimport

import (
	"context"
	"fmt"
	"slices"
)

// This file compares what the target computes itself, because it cannot be written.

// obstacleError is an error of the transfer that knows its fix.
type obstacleError struct{ Obstacle }

func (e *obstacleError) Error() string { return e.Problem }

// sameSampleSQL makes LIMIT return the same rows each time within a snapshot.
const sameSampleSQL = `SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL enable_indexonlyscan = off;
SET LOCAL enable_indexscan = off; SET LOCAL enable_bitmapscan = off`

// checkGenerated follows fill, in the same snapshot and with the same limit.
func checkGenerated(ctx context.Context, t table, p pair, limit int) error {
	for _, name := range t.Columns {
		if slices.Contains(t.Stored, name) {
			continue
		}
		rows := "ONLY " + t.Name + " " + t.Filter
		if limit > 0 {
			rows = fmt.Sprintf("(SELECT %s FROM %s LIMIT %d) sample", name, rows, limit)
		}
		want, err := checksumOf(ctx, t, p.source, []string{name}, rows)
		if err != nil {
			return err
		}
		got, err := checksum(ctx, t, p.target, []string{name})
		if err != nil {
			return err
		}
		if got != want {
			return explainGenerated(ctx, t, p, name)
		}
	}
	return nil
}

func explainGenerated(ctx context.Context, t table, p pair, name string) error {
	// An update recomputes only the columns that depend on one which it sets.
	input, err := value[string](ctx, p.source, `SELECT coalesce((SELECT format('%I = %I', i.attname, i.attname)
		FROM pg_attribute g JOIN pg_attrdef ON (adrelid, adnum) = (g.attrelid, g.attnum)
		JOIN pg_attribute i ON i.attrelid = g.attrelid AND i.attidentity <> 'a' AND strpos(adbin::text, ':varattno ' || i.attnum || ' ') > 0
		WHERE g.attrelid = $1::regclass AND quote_ident(g.attname) = $2 ORDER BY i.attnum LIMIT 1), '')`, t.Name, name)
	if err != nil {
		return err
	}
	fix := "keep the values with ALTER COLUMN " + name + " DROP EXPRESSION on the source's table, and let a trigger compute new ones"
	if input != "" {
		fix = "UPDATE " + t.Name + " SET " + input + "; recomputes the values on the source, and fires the table's triggers. If they must stay, or still differ, " + fix
	}
	return &obstacleError{Obstacle{Problem: "generated column " + pretty(name) + " of " + pretty(t.Name) + " gets other values here than the source has stored, " +
		"because a function, dictionary or setting that it uses has changed or differs", Fix: fix}}
}

// changedMatviews returns the views whose refresh has changed their number of rows.
func changedMatviews(ctx context.Context, p pair) (changed []string, err error) {
	views, err := records[matview](ctx, p.source, matviewsSQL)
	if err != nil {
		return nil, err
	}
	for _, v := range views {
		if !v.Populated || v.Remote {
			continue
		}
		want, err := value[int64](ctx, p.source, "SELECT count(*) FROM "+v.Name)
		if err != nil && p.source.IsClosed() {
			return nil, err
		} else if err != nil { // a refresh holds its lock, or the import may not read it
			changed = append(changed, v.Name+" (not compared)")
			continue
		}
		got, err := value[int64](ctx, p.target, "SELECT count(*) FROM "+v.Name)
		if err != nil && p.target.IsClosed() {
			return nil, err
		}
		if got != want {
			changed = append(changed, fmt.Sprintf("%s (%d, was %d)", v.Name, got, want))
		}
	}
	return changed, nil
}
