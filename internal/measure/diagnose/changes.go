package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// ObjectKind is what a Change is about.
type ObjectKind string

// The kinds of objects.
const (
	Index      ObjectKind = "index"
	Function   ObjectKind = "function"
	Setting    ObjectKind = "setting"
	Statistics ObjectKind = "statistics"
	Table      ObjectKind = "table"
)

// A Change is a difference between two readings of a database's catalog.
type Change struct {
	Kind     ObjectKind // one of the constants, or trigger, policy, foreign key or view
	Database string
	Name     string
	Table    string    // with its schema; "" for a function or a setting
	Gone     bool      // it was dropped, or is an index that has become invalid
	Text     string    // a clause in the past tense
	Since    time.Time // the earlier reading
}

// object is a row of objectsSQL.
type object struct {
	objectID
	Version string // shown only for a setting, where it is a number or a keyword
	Columns string // of an index without expressions
}

type objectID struct {
	Kind        ObjectKind
	Name, Table string
}

const (
	// mostObjects bounds the memory. A larger schema has no Changes.
	mostObjects = 20000
	// mostSchemas is the number of databases whose objects are remembered.
	mostSchemas = 8
	// schemaAge is the longest time between two readings that are compared.
	schemaAge = 10 * time.Minute
)

// objectsSQL locks no user's table. A setting that takes text may hold a secret, and is left out.
var objectsSQL = fmt.Sprintf(`WITH t AS MATERIALIZED (SELECT c.oid, nspname || '.' || relname AS name, relname, relkind, relfilenode, relrowsecurity, reloptions
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'm', 'v') AND relpersistence <> 't'),
 plain AS MATERIALIZED (SELECT name FROM pg_catalog.pg_settings WHERE vartype <> 'string')
SELECT 'table', relname::text, name, concat(relfilenode, relrowsecurity, reloptions), '' FROM t WHERE relkind <> 'v'
UNION ALL SELECT 'statistics', relname, name, concat(pg_stat_get_analyze_count(oid) + pg_stat_get_autoanalyze_count(oid)), '' FROM t WHERE relkind <> 'v'
UNION ALL SELECT 'index', (SELECT relname FROM pg_catalog.pg_class WHERE oid = indexrelid), name, '', CASE WHEN indexprs IS NULL AND indpred IS NULL THEN
  (SELECT string_agg(attname, ', ' ORDER BY n) FROM unnest(indkey) WITH ORDINALITY k (num, n) JOIN pg_catalog.pg_attribute ON (attrelid, attnum) = (indrelid, num) WHERE n <= indnkeyatts) ELSE '' END
 FROM pg_catalog.pg_index JOIN t ON t.oid = indrelid WHERE indisvalid
UNION ALL SELECT 'trigger', tgname, name, concat(tgfoid), '' FROM pg_catalog.pg_trigger JOIN t ON t.oid = tgrelid WHERE NOT tgisinternal AND tgenabled <> 'D'
UNION ALL SELECT 'policy', polname, name, p.xmin::text, '' FROM pg_catalog.pg_policy p JOIN t ON t.oid = polrelid
UNION ALL SELECT 'foreign key', conname, name, '', '' FROM pg_catalog.pg_constraint JOIN t ON t.oid = confrelid WHERE contype = 'f'
UNION ALL SELECT 'view', relname, name, r.xmin::text, '' FROM pg_catalog.pg_rewrite r JOIN t ON t.oid = ev_class WHERE relkind = 'v'
UNION ALL SELECT 'function', proname, '', string_agg(xmin::text, ' ' ORDER BY oid), '' FROM pg_catalog.pg_proc WHERE oid >= 16384 AND probin IS NULL GROUP BY proname
UNION ALL SELECT 'setting', name, '', setting, '' FROM pg_catalog.pg_file_settings WHERE applied AND name IN (TABLE plain)
UNION ALL SELECT 'setting', concat(split_part(pair, '=', 1), ' of the role ' || rolname, CASE WHEN setdatabase <> 0 THEN CASE setrole WHEN 0 THEN ' of' ELSE ' in' END || ' this database' END), '',
  split_part(pair, '=', 2), '' FROM pg_catalog.pg_db_role_setting LEFT JOIN pg_catalog.pg_roles r ON r.oid = setrole, unnest(setconfig) pair
 WHERE setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()))
  AND split_part(pair, '=', 1) IN (TABLE plain) AND coalesce(rolname, '') !~ '^holdfast(_|$)'
LIMIT %d`, mostObjects)

// schemas remembers the objects of the databases that were visited last.
type schemas struct {
	pace
	read map[string]schema
}

type schema struct {
	at      time.Time
	objects map[objectID]object
}

// changes reads the objects of a session's database, and compares them with the last reading.
func (known *schemas) changes(ctx context.Context, s *session, database string) []Change {
	if !known.due() {
		return nil
	}
	defer known.done(time.Now(), 0.003)
	rows, _ := s.conn.Query(ctx, objectsSQL, pgx.QueryExecModeExec) // ForEachRow returns the error
	var o object
	now := schema{time.Now(), map[objectID]object{}}
	tag, err := pgx.ForEachRow(rows, []any{&o.Kind, &o.Name, &o.Table, &o.Version, &o.Columns}, func() error {
		now.objects[o.objectID] = o
		return nil
	})
	if err != nil || tag.RowsAffected() == mostObjects {
		return nil
	}
	maps.DeleteFunc(known.read, func(_ string, old schema) bool { return time.Since(old.at) > schemaAge })
	before, compared := known.read[database]
	if known.read == nil || !compared && len(known.read) == mostSchemas {
		known.read = map[string]schema{}
	}
	known.read[database] = now
	if !compared {
		return nil
	}
	return compareObjects(database, before.at, before.objects, now.objects)
}

func compareObjects(database string, since time.Time, before, now map[objectID]object) (changes []Change) {
	add := func(o object, gone bool, text string) {
		changes = append(changes, Change{o.Kind, database, o.Name, o.Table, gone, text, since})
	}
	for id, o := range now {
		old, existed := before[id]
		if !existed || old.Version != o.Version {
			add(o, false, o.describe(old, existed))
		}
	}
	for id, o := range before {
		_, exists := now[id]
		switch {
		case exists || o.Kind == Statistics:
		case o.Kind == Setting:
			add(o, true, fmt.Sprintf("the setting %s was reset from %s", o.Name, o.Version))
		case o.Kind == Index:
			add(o, true, o.title()+" was dropped or became invalid")
		default:
			add(o, true, o.title()+" was removed")
		}
	}
	changes = slices.DeleteFunc(changes, func(c Change) bool { return c.Text == "" })
	slices.SortFunc(changes, func(x, y Change) int { return cmp.Compare(x.Text, y.Text) })
	return changes
}

// describe says how an object came to be as it is, or returns "" if that is nothing.
func (o object) describe(old object, existed bool) string {
	switch {
	case o.Kind == Statistics && !existed:
		return ""
	case o.Kind == Statistics:
		return o.Table + " was analyzed"
	case o.Kind == Setting && existed:
		return fmt.Sprintf("the setting %s went from %s to %s", o.Name, old.Version, o.Version)
	case o.Kind == Setting:
		return fmt.Sprintf("the setting %s became %s", o.Name, o.Version)
	case o.Kind == Table && existed:
		return o.title() + " was rewritten, or its options or row security changed"
	case existed:
		return o.title() + " was replaced"
	}
	return o.title() + " was added"
}

func (o object) title() string {
	switch {
	case o.Kind == Function:
		return "the function " + o.Name
	case o.Kind == Table || o.Kind == "view":
		return fmt.Sprintf("the %s %s", o.Kind, o.Table)
	case o.Kind == "foreign key":
		return fmt.Sprintf("the foreign key %s to %s", o.Name, o.Table)
	case o.Columns != "":
		return fmt.Sprintf("the index %s on %s (%s)", o.Name, o.Table, o.Columns)
	}
	return fmt.Sprintf("the %s %s on %s", o.Kind, o.Name, o.Table)
}
