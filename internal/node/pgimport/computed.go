//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"
)

// This file compares what the target computes itself, because it cannot be written.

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

func compareSchemas(ctx context.Context, p pair, st state) ([]string, error) {
	var source, target schema
	var both errgroup.Group
	both.Go(func() (err error) {
		source, err = readSchema(ctx, p.source, st.name())
		return err
	})
	both.Go(func() (err error) {
		target, err = readSchema(ctx, p.target, st.name())
		return err
	})
	if err := both.Wait(); err != nil {
		return nil, err
	}
	return st.Baseline.differences(source, target), nil
}

func schemaBlocker(differences []string) string {
	return "the schemas differ: " + shortList(differences) + ". Make the same change on the target as user holdfast, undo it, or abort and start again"
}

// rightsNotes names the objects whose owner or privileges differ, which no way of printing explains.
func rightsNotes(ctx context.Context, b baseline, p pair, publication string) ([]string, error) {
	if len(b) == 0 {
		return nil, nil
	}
	source, sourceErr := readHashes(ctx, p.source, publication, true)
	target, targetErr := readHashes(ctx, p.target, publication, true)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(b)), func(name string) bool {
		return source[name] == 0 || target[name] == 0 || source[name] == target[name]
	})
	if err := cmp.Or(sourceErr, targetErr); err != nil || len(names) == 0 {
		return nil, err
	}
	return []string{"These objects have another owner or other privileges than on the source, so compare them in psql: " + list(names) + "."}, nil
}

// describeCopy notes what pg_restore cannot reproduce.
func describeCopy(ctx context.Context, r *Report, p pair) error {
	const ownersSQL = `SELECT coalesce(json_object_agg(name, pg_get_userbyid(owner)), '{}') FROM ` + superuserObjectsSQL
	const columnsSQL = `SELECT coalesce(json_object_agg(` + relationNameSQL + `, (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute
		WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)), '{}') FROM ` + userRelationsSQL + ` WHERE c.oid IN (SELECT inhrelid FROM pg_inherits) AND relkind IN ('r', 'f')`
	// findUndumped cannot see a change in the transaction that created the extension.
	const functionsSQL = `SELECT coalesce(json_object_agg(format('%s (%s %s)', p.oid::regprocedure, extname, extversion), concat(provolatile, proisstrict, prosecdef, proconfig)), '{}')
		FROM pg_proc p JOIN pg_depend ON classid = p.tableoid AND objid = p.oid AND deptype = 'e' JOIN pg_extension e ON e.oid = refobjid`
	for _, x := range []struct{ sql, text string }{
		{functionsSQL, "These functions of extensions have other attributes here, such as IMMUTABLE; if you altered them, repeat that as " + superuser + " before the cutover"},
		{ownersSQL, "Only a superuser may own these objects here, so they belong to " + superuser},
		{columnsSQL, "These tables get their inherited columns first, which changes SELECT * and INSERT without a column list"},
	} {
		source, err1 := value[map[string]string](ctx, p.source, x.sql)
		target, err2 := value[map[string]string](ctx, p.target, x.sql)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		r.note(x.text, slices.DeleteFunc(slices.Sorted(maps.Keys(source)), func(name string) bool { return target[name] == "" || target[name] == source[name] }))
	}
	return nil
}
