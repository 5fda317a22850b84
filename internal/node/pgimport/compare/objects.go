package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

// GeneratedColumns returns an obstacle if the target computes other values. Call it in the snapshot and with the limit of the copy.
func GeneratedColumns(ctx context.Context, t catalog.Table, p connect.Pair, limit int) error {
	for _, name := range t.Columns {
		if slices.Contains(t.Stored, name) {
			continue
		}
		rows := "ONLY " + t.Name + " " + t.Filter
		if limit > 0 {
			rows = fmt.Sprintf("(SELECT %s FROM %s LIMIT %d) sample", name, rows, limit)
		}
		want, err := checksumOf(ctx, t, p.Source, []string{name}, rows)
		if err != nil {
			return err
		}
		got, err := Checksum(ctx, t, p.Target, []string{name})
		if err != nil {
			return err
		}
		if got != want {
			return explainGenerated(ctx, t, p, name)
		}
	}
	return nil
}

func explainGenerated(ctx context.Context, t catalog.Table, p connect.Pair, name string) error {
	// An update recomputes only the columns that depend on one which it sets.
	input, err := pgsql.Value[string](ctx, p.Source, `SELECT coalesce((SELECT format('%I = %I', i.attname, i.attname)
		FROM pg_attribute g JOIN pg_attrdef ON (adrelid, adnum) = (g.attrelid, g.attnum)
		JOIN pg_attribute i ON i.attrelid = g.attrelid AND i.attidentity <> 'a' AND strpos(adbin::text, ':varattno ' || i.attnum || ' ') > 0
		WHERE g.attrelid = $1::regclass AND quote_ident(g.attname) = $2 ORDER BY i.attnum LIMIT 1), '')`, t.Name, name)
	if err != nil {
		return err
	}
	fix := "keep the values with ALTER COLUMN " + name + " DROP EXPRESSION on the source's table, and let a trigger compute new ones"
	if input != "" {
		fix = "UPDATE " + t.Name + " SET " + input +
			"; recomputes the values on the source, and fires the table's triggers. If they must stay, or still differ, " + fix
	}
	return &report.ObstacleError{Obstacle: report.Obstacle{Problem: "generated column " + pgsql.Pretty(name) + " of " + pgsql.Pretty(t.Name) +
		" gets other values here than the source has stored, because a function, dictionary or setting that it uses has changed or differs", Fix: fix}}
}

// Matviews returns the views whose refresh has changed their number of rows.
func Matviews(ctx context.Context, p connect.Pair) (changed []string, err error) {
	views, err := pgsql.Records[catalog.Matview](ctx, p.Source, catalog.MatviewsSQL)
	if err != nil {
		return nil, err
	}
	for _, v := range views {
		if !v.Populated || v.Remote {
			continue
		}
		want, err := pgsql.Value[int64](ctx, p.Source, "SELECT count(*) FROM "+v.Name)
		if err != nil && p.Source.IsClosed() {
			return nil, err
		} else if err != nil { // a refresh holds its lock, or the import may not read it
			changed = append(changed, v.Name+" (not compared)")
			continue
		}
		got, err := pgsql.Value[int64](ctx, p.Target, "SELECT count(*) FROM "+v.Name)
		if err != nil && p.Target.IsClosed() {
			return nil, err
		}
		if got != want {
			changed = append(changed, fmt.Sprintf("%s (%d, was %d)", v.Name, got, want))
		}
	}
	return changed, nil
}

// Schemas describes each object that differs, apart from those in the baseline.
func Schemas(ctx context.Context, p connect.Pair, st state.State) ([]string, error) {
	var source, target catalog.Schema
	var both errgroup.Group
	both.Go(func() (err error) {
		source, err = catalog.ReadSchema(ctx, p.Source, st.Name())
		return err
	})
	both.Go(func() (err error) {
		target, err = catalog.ReadSchema(ctx, p.Target, st.Name())
		return err
	})
	if err := both.Wait(); err != nil {
		return nil, err
	}
	return st.Baseline.Differences(source, target), nil
}

func SchemaBlocker(differences []string) string {
	return "the schemas differ: " + pgsql.ShortList(differences) + ". Make the same change on the target as user holdfast, undo it, or abort and start again"
}

// RightsNotes names the objects whose owner or privileges differ, which no way of printing explains.
func RightsNotes(ctx context.Context, b catalog.Baseline, p connect.Pair, publication string) ([]string, error) {
	if len(b) == 0 {
		return nil, nil
	}
	source, sourceErr := catalog.ReadHashes(ctx, p.Source, publication, true)
	target, targetErr := catalog.ReadHashes(ctx, p.Target, publication, true)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(b)), func(name string) bool {
		return source[name] == 0 || target[name] == 0 || source[name] == target[name]
	})
	if err := cmp.Or(sourceErr, targetErr); err != nil || len(names) == 0 {
		return nil, err
	}
	return []string{"These objects have another owner or other privileges than on the source, so compare them in psql: " + pgsql.List(names) + "."}, nil
}

// DescribeCopy notes what pg_restore cannot reproduce.
func DescribeCopy(ctx context.Context, r *report.Report, p connect.Pair) error {
	const ownersSQL = `SELECT coalesce(json_object_agg(name, pg_get_userbyid(owner)), '{}') FROM ` + catalog.SuperuserObjectsSQL
	const columnsSQL = `SELECT coalesce(json_object_agg(` + catalog.RelationNameSQL +
		`, (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute
		WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)), '{}') FROM ` + catalog.UserRelationsSQL +
		` WHERE c.oid IN (SELECT inhrelid FROM pg_inherits) AND relkind IN ('r', 'f')`
	// copyschema.FindUndumped cannot see a change in the transaction that created the extension.
	const functionsSQL = `SELECT coalesce(json_object_agg(format('%s (%s %s)', p.oid::regprocedure, extname, extversion), ` +
		`concat(provolatile, proisstrict, prosecdef, proconfig)), '{}')
		FROM pg_proc p JOIN pg_depend ON classid = p.tableoid AND objid = p.oid AND deptype = 'e' JOIN pg_extension e ON e.oid = refobjid`
	for _, x := range []struct{ sql, text string }{
		{functionsSQL, "These functions of extensions have other attributes here, such as IMMUTABLE; if you altered them, repeat that as " +
			connect.Superuser + " before the cutover"},
		{ownersSQL, "Only a superuser may own these objects here, so they belong to " + connect.Superuser},
		{columnsSQL, "These tables get their inherited columns first, which changes SELECT * and INSERT without a column list"},
	} {
		source, err1 := pgsql.Value[map[string]string](ctx, p.Source, x.sql)
		target, err2 := pgsql.Value[map[string]string](ctx, p.Target, x.sql)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		r.AddNote(x.text, slices.DeleteFunc(slices.Sorted(maps.Keys(source)), func(name string) bool { return target[name] == "" || target[name] == source[name] }))
	}
	return nil
}
