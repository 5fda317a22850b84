// Package settings reads the settings of servers, databases and roles, and writes them as statements.
package settings

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// Names are the settings that roles and databases can have on the target, in lower case.
type Names []string

func ReadNames(ctx context.Context, target *pgx.Conn) (Names, error) {
	return pgsql.Column[string](ctx, target, `SELECT lower(name) FROM pg_settings WHERE context IN ('user', 'superuser')
		AND name NOT IN ('default_tablespace', 'temp_tablespaces') UNION ALL SELECT 'role'`)
}

func (known Names) Accepts(setting string) bool {
	name, _, _ := strings.Cut(setting, "=")
	return strings.Contains(name, ".") || slices.Contains(known, strings.ToLower(name))
}

func (known Names) Filter(settings []string) []string {
	return slices.DeleteFunc(slices.Clone(settings), func(s string) bool { return !known.Accepts(s) })
}

var listItem = regexp.MustCompile(`"((?:[^"]|"")*)"|[^\s,]+`)

// SplitList splits a value such as that of search_path.
func SplitList(text string) (items []string) {
	for _, m := range listItem.FindAllStringSubmatch(text, -1) {
		if m[0][0] == '"' {
			m[0] = strings.ReplaceAll(m[1], `""`, `"`)
		}
		items = append(items, m[0])
	}
	return items
}

// Statements turns stored name=value pairs into statements, as pg_dump does.
func Statements(alter string, settings []string) (statements []string) {
	for _, setting := range settings {
		name, text, _ := strings.Cut(setting, "=")
		statements = append(statements, alter+" SET "+pgsql.Ident(name)+" = "+Value(name, text))
	}
	return statements
}

func Value(name, text string) string {
	if name != "search_path" && !strings.HasSuffix(name, "_preload_libraries") {
		return pgsql.Literal(text)
	}
	items := SplitList(text) // Postgres quotes each item itself
	for i, item := range items {
		items[i] = pgsql.Literal(item)
	}
	return cmp.Or(strings.Join(items, ", "), "''")
}

// resultSettings change what a query returns.
var resultSettings = []string{"TimeZone", "timezone_abbreviations", "DateStyle", "IntervalStyle", "search_path", "default_text_search_config", "lc_monetary",
	"lc_numeric", "lc_time", "extra_float_digits", "bytea_output", "xmlbinary", "xmloption", "array_nulls", "transform_null_equals",
	"standard_conforming_strings", "default_transaction_isolation", "backslash_quote", "gin_fuzzy_search_limit", "lo_compat_privileges"}

// DatabaseDefaultsSQL undoes connect.SessionSettings for one transaction, where that cannot change how rows are read in.
const DatabaseDefaultsSQL = `SET LOCAL TimeZone TO DEFAULT; SET LOCAL DateStyle TO DEFAULT; SET LOCAL IntervalStyle TO DEFAULT;
SET LOCAL extra_float_digits TO DEFAULT; SET LOCAL bytea_output TO DEFAULT; SET LOCAL quote_all_identifiers = off`

// ownScopesSQL selects the rows of pg_db_role_setting that apply to this session.
const ownScopesSQL = `setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user))
	AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))`

// ServerDefaults returns the resultSettings of the server, except those that this session's role or database hides.
func ServerDefaults(ctx context.Context, c *pgx.Conn) (map[string]string, error) {
	return pgsql.Value[map[string]string](ctx, c,
		`SELECT coalesce(json_object_agg(name, reset_val), '{}') FROM pg_settings WHERE name = ANY ($1::text[]) AND name NOT IN (
		SELECT split_part(unnest(setconfig), '=', 1) FROM pg_db_role_setting WHERE (setrole, setdatabase) <> (0::oid, 0::oid)
		AND `+ownScopesSQL+`)`, resultSettings)
}

// ChangedDefaults returns the source's values that would give other results than the target's.
func ChangedDefaults(source, target map[string]string) (settings []string) {
	normal := func(text string) string {
		text = strings.ToLower(strings.NewReplacer("-8", "8", " ", "").Replace(text))
		switch text {
		case "etc/utc", "gmt", "etc/gmt":
			return "utc"
		case "posix", "c.utf8":
			return "c"
		}
		return text
	}
	for _, name := range slices.Sorted(maps.Keys(source)) {
		if normal(source[name]) != normal(target[name]) {
			settings = append(settings, name+"="+source[name])
		}
	}
	return settings
}

// OfRole returns what a role's sessions on the source get from the role and the database,
// as far as it can change a result. Later items win.
func OfRole(ctx context.Context, source *pgx.Conn, role string) ([]string, error) {
	return pgsql.Column[string](ctx, source, `SELECT item FROM pg_db_role_setting, unnest(setconfig) item, split_part(item, '=', 1) name
		WHERE setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = $1)) AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
		AND (name = ANY ($2::text[]) OR name LIKE '%.%') ORDER BY setrole <> 0, setdatabase <> 0`, role, resultSettings)
}

// ActAsSQL returns a statement that gives one transaction the settings of a role on the source.
func ActAsSQL(ctx context.Context, source *pgx.Conn, role string) (string, error) {
	defaults, err1 := ServerDefaults(ctx, source)
	settings, err2 := OfRole(ctx, source, role)
	// The target's session can be older than the custom settings of its database.
	sql := DatabaseDefaultsSQL + `; SELECT set_config(name, substr(item, length(name) + 2), true) ` +
		`FROM pg_db_role_setting, unnest(setconfig) item, split_part(item, '=', 1) name
		WHERE setrole = 0 AND setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) AND name LIKE '%.%';
		SET LOCAL search_path TO DEFAULT; SELECT NULL`
	for _, setting := range append(ChangedDefaults(defaults, neutralDefaults), settings...) {
		if name, text, _ := strings.Cut(setting, "="); name != "default_transaction_isolation" && name != "standard_conforming_strings" {
			sql += ", pg_catalog.set_config(" + pgsql.Literal(name) + ", " + pgsql.Literal(text) + ", true)"
		}
	}
	return sql, errors.Join(err1, err2)
}

// neutralDefaults spares a member the locales that behave like C.
var neutralDefaults = map[string]string{"lc_monetary": "C", "lc_numeric": "C", "lc_time": "C"}

// Custom settings have a dot in their name. pg_settings shows neither an application's own nor those
// of a library that is not loaded, but anyone can ask for one by name.
const (
	ConfigReadableSQL = `has_table_privilege('pg_file_settings', 'SELECT') AND has_function_privilege('pg_show_all_file_settings()', 'EXECUTE')`

	// mentionedNamesSQL returns the strings in the schema that could name a setting.
	mentionedNamesSQL = `SELECT DISTINCT lower(m[1]) FROM (
	SELECT CASE WHEN prosrc = '' AND prokind <> 'a' THEN pg_get_functiondef(oid) ` +
		`ELSE concat(prosrc, pg_get_expr(proargdefaults, 0)) END FROM pg_proc WHERE oid >= 16384
	UNION ALL SELECT concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) FROM pg_policy
	UNION ALL SELECT pg_get_ruledef(oid) FROM pg_rewrite WHERE oid >= 16384
	UNION ALL SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef
	UNION ALL SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'c'
	UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal
	UNION ALL SELECT typdefault FROM pg_type WHERE typdefault IS NOT NULL
) d (definition), regexp_matches(definition COLLATE "default", '(?:''|[Ss][Hh][Oo][Ww]\s+)(\w+(?:\.\w+)+)', 'g') m`

	// customValuesSQL skips defaults, and values that this session has from its role or database.
	customValuesSQL = `SELECT coalesce(json_object_agg(n, current_setting(n, true)) FILTER (WHERE current_setting(n, true) IS NOT NULL), '{}') ` +
		`FROM unnest($1::text[]) n
	WHERE n NOT LIKE 'holdfast.%' AND n NOT IN (SELECT lower(name) FROM pg_settings WHERE source = 'default' OR context NOT IN ('user', 'superuser'))
	AND n NOT IN (SELECT lower(split_part(unnest(setconfig), '=', 1)) FROM pg_db_role_setting WHERE ` + ownScopesSQL + `)`
)

// ChangedCustom returns the source's values that the cluster does not share. It loads the
// libraries of the source's extensions into admin's session, to learn the names of their settings.
func ChangedCustom(ctx context.Context, source, admin *pgx.Conn) (settings []string, err error) {
	names, err := customNames(ctx, source, admin)
	if err != nil {
		return nil, err
	}
	values, err := customValues(ctx, source, names)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		differs, err := pgsql.Value[bool](ctx, admin, `SELECT current_setting($1, true) IS DISTINCT FROM $2
			AND NOT EXISTS (SELECT FROM pg_settings WHERE lower(name) = $1 AND context NOT IN ('user', 'superuser'))`, name, values[name])
		if err != nil {
			return nil, err
		}
		if differs {
			settings = append(settings, name+"="+values[name])
		}
	}
	return settings, nil
}

func customNames(ctx context.Context, source, admin *pgx.Conn) ([]string, error) {
	libraries, err := pgsql.Column[string](ctx, source,
		`SELECT DISTINCT probin FROM pg_proc p JOIN pg_depend ON classid = p.tableoid AND objid = p.oid AND deptype = 'e'
		JOIN pg_extension e ON e.oid = refobjid WHERE probin IS NOT NULL AND NOT `+catalog.ExcludedExtensionSQL)
	if err != nil {
		return nil, err
	}
	for _, library := range libraries { // the restore reports one that is needed and does not load
		if err := pgsql.Exec(ctx, admin, "LOAD "+pgsql.Literal(library)); err != nil && admin.IsClosed() {
			return nil, err
		}
	}
	names, err := pgsql.Column[string](ctx, admin,
		`SELECT lower(name) FROM pg_settings WHERE name LIKE '%.%' AND context = 'user' OR name = 'plpgsql.variable_conflict'`)
	if err != nil {
		return nil, err
	}
	readable, err := pgsql.Value[bool](ctx, source, "SELECT "+ConfigReadableSQL)
	if err != nil {
		return nil, err
	}
	sql := mentionedNamesSQL
	if readable { // what a preloaded library defines is about that server, unless the cluster has it too
		sql += ` UNION SELECT lower(name) FROM pg_file_settings WHERE name LIKE '%.%' AND lower(name) NOT IN (SELECT lower(name) FROM pg_settings)`
	}
	more, err := pgsql.Column[string](ctx, source, sql)
	return pgsql.Union(names, more), err
}

// customValues leaves out the settings that only a superuser may read.
func customValues(ctx context.Context, source *pgx.Conn, names []string) (map[string]string, error) {
	values, err := pgsql.Value[map[string]string](ctx, source, customValuesSQL, names)
	if pgsession.SQLState(err) != pgsql.InsufficientPrivilege {
		return values, err
	}
	values = map[string]string{}
	if len(names) <= 1 {
		return values, nil
	}
	for half := range slices.Chunk(names, (len(names)+1)/2) {
		some, err := customValues(ctx, source, half)
		if err != nil {
			return nil, err
		}
		maps.Copy(values, some)
	}
	return values, nil
}

// WithoutSecrets drops the values of custom settings, which can be keys.
func WithoutSecrets(settings []string) (shown []string) {
	for _, setting := range settings {
		if name, _, _ := strings.Cut(setting, "="); strings.Contains(name, ".") {
			setting = name
		}
		shown = append(shown, setting)
	}
	return shown
}
