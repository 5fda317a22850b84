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
	Trigger    ObjectKind = "trigger"
	Function   ObjectKind = "function"
	Setting    ObjectKind = "setting"
	Statistics ObjectKind = "statistics"
	Table      ObjectKind = "table"
	Columns    ObjectKind = "columns"
	Privileges ObjectKind = "privileges"
)

// A Change is a difference between two readings of a database's catalog.
type Change struct {
	Kind     ObjectKind // one of the constants, or policy, constraint, foreign key or view
	Database string     // "" for a setting of the server
	Name     string
	Table    string // with its schema; "" for a function or a setting
	Added    bool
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
	mostObjects = 30000
	// mostSchemas is the number of databases whose objects are remembered.
	mostSchemas = 8
	// schemaAge is the longest time between two readings that are compared.
	schemaAge = 10 * time.Minute
)

// objectsSQL locks no user's table. A setting that takes text may hold a secret, and is left out.
var objectsSQL = fmt.Sprintf(`WITH t AS MATERIALIZED (SELECT c.oid, nspname || '.' || relname AS name, relname, relkind, relfilenode, relrowsecurity, reloptions, relacl
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'm', 'v') AND relpersistence <> 't'),
 plain AS MATERIALIZED (SELECT name FROM pg_catalog.pg_settings WHERE vartype <> 'string')
SELECT 'table', relname::text, name, concat(relfilenode, relrowsecurity, reloptions), '' FROM t WHERE relkind <> 'v'
UNION ALL SELECT 'columns', relname, name, concat((SELECT sum(hashtext(concat(attname, atttypid, atttypmod, attnotnull))) FROM pg_catalog.pg_attribute WHERE attrelid = t.oid AND attnum > 0)), '' FROM t
UNION ALL SELECT 'privileges', relname, name, concat(relacl), '' FROM t
UNION ALL SELECT 'constraint', conname, name, '', '' FROM pg_catalog.pg_constraint JOIN t ON t.oid = conrelid WHERE contype = 'c'
UNION ALL SELECT 'statistics', relname, name, concat(pg_stat_get_analyze_count(oid) + pg_stat_get_autoanalyze_count(oid)), '' FROM t WHERE relkind <> 'v'
UNION ALL SELECT 'index', (SELECT relname FROM pg_catalog.pg_class WHERE oid = indexrelid), name, '', CASE WHEN indexprs IS NULL AND indpred IS NULL THEN
  (SELECT string_agg(attname, ', ' ORDER BY n) FROM unnest(indkey) WITH ORDINALITY k (num, n) JOIN pg_catalog.pg_attribute ON (attrelid, attnum) = (indrelid, num) WHERE n <= indnkeyatts) ELSE '' END
 FROM pg_catalog.pg_index JOIN t ON t.oid = indrelid WHERE indisvalid
UNION ALL SELECT 'trigger', tgname, name, concat(tgfoid), '' FROM pg_catalog.pg_trigger JOIN t ON t.oid = tgrelid WHERE NOT tgisinternal AND tgenabled <> 'D'
UNION ALL SELECT 'policy', polname, name, p.xmin::text, '' FROM pg_catalog.pg_policy p JOIN t ON t.oid = polrelid
UNION ALL SELECT 'foreign key', conname, name, '', '' FROM pg_catalog.pg_constraint JOIN t ON t.oid = confrelid WHERE contype = 'f'
UNION ALL SELECT 'view', relname, name, r.xmin::text, '' FROM pg_catalog.pg_rewrite r JOIN t ON t.oid = ev_class WHERE relkind = 'v'
UNION ALL SELECT 'function', proname, '', string_agg(xmin::text, ' ' ORDER BY oid), '' FROM pg_catalog.pg_proc WHERE oid >= 16384 AND probin IS NULL GROUP BY proname
UNION ALL SELECT 'setting', concat(split_part(pair, '=', 1), ' of the role ' || rolname, CASE WHEN setdatabase <> 0 THEN CASE setrole WHEN 0 THEN ' of' ELSE ' in' END || ' this database' END), '',
  split_part(pair, '=', 2), '' FROM pg_catalog.pg_db_role_setting LEFT JOIN pg_catalog.pg_roles r ON r.oid = setrole, unnest(setconfig) pair
 WHERE setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()))
  AND split_part(pair, '=', 1) IN (TABLE plain) AND coalesce(rolname, '') !~ '^holdfast(_|$)'
LIMIT %d`, mostObjects)

// settingsSQL has the server's settings in the form of objectsSQL.
const settingsSQL = `SELECT 'setting', name, '', setting, '' FROM pg_catalog.pg_file_settings
 WHERE applied AND name IN (SELECT name FROM pg_catalog.pg_settings WHERE vartype <> 'string')`

// schemas remembers the objects of the databases that were visited last, and the server's settings.
type schemas struct {
	next    time.Time
	fastest time.Duration // of the late readings, because a busy host makes one slow without making it costly
	read    map[string]schema

	settings schema
	loaded   time.Time // when the server had last read its configuration
}

type schema struct {
	at      time.Time
	objects map[objectID]object
}

// changes reads the objects of a session's database, and compares them with the last reading.
func (known *schemas) changes(ctx context.Context, s *session, database string) []Change {
	const share = 0.003 // of a CPU
	began := time.Now()
	if began.Before(known.next) {
		return nil
	}
	now, complete := readObjects(ctx, s, objectsSQL)
	known.fastest = min(time.Since(began), cmp.Or(known.fastest*11/10, time.Hour))
	known.next = began.Add(min(time.Duration(float64(known.fastest)/share), schemaAge/2))
	if !complete {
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

// settingChanges reads the server's settings if it has loaded them again.
func (known *schemas) settingChanges(ctx context.Context, s *session) []Change {
	ctx, cancel := context.WithTimeout(ctx, s.deadline)
	defer cancel()
	var loaded time.Time
	if err := s.conn.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&loaded); err != nil || loaded.Equal(known.loaded) {
		known.settings.at = time.Now()
		return nil
	}
	now, complete := readObjects(ctx, s, settingsSQL)
	before := known.settings
	if !complete {
		return nil
	}
	known.settings, known.loaded = now, loaded
	if before.objects == nil {
		return nil
	}
	return compareObjects("", before.at, before.objects, now.objects)
}

func readObjects(ctx context.Context, s *session, sql string) (read schema, complete bool) {
	rows, _ := s.conn.Query(ctx, sql, pgx.QueryExecModeExec) // ForEachRow returns the error
	var o object
	read = schema{time.Now(), map[objectID]object{}}
	tag, err := pgx.ForEachRow(rows, []any{&o.Kind, &o.Name, &o.Table, &o.Version, &o.Columns}, func() error {
		read.objects[o.objectID] = o
		return nil
	})
	return read, err == nil && tag.RowsAffected() < mostObjects
}

func compareObjects(database string, since time.Time, before, now map[objectID]object) (changes []Change) {
	add := func(o object, gone bool, text string) {
		_, existed := before[o.objectID]
		changes = append(changes, Change{o.Kind, database, o.Name, o.Table, !existed, gone, text, since})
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
		case exists || o.isAspect():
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

// isAspect reports whether it comes and goes with its table.
func (o object) isAspect() bool {
	return o.Kind == Statistics || o.Kind == Columns || o.Kind == Privileges
}

// describe says how an object came to be as it is, or returns "" if that is nothing.
func (o object) describe(old object, existed bool) string {
	switch {
	case !existed && (o.isAspect() || o.Kind == Table):
		return ""
	case o.Kind == Columns || o.Kind == Privileges:
		return fmt.Sprintf("the %s of %s changed", o.Kind, o.Table)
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
