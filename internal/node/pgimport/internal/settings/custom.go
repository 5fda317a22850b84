package settings

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
)

// This file finds the source server's settings with a dot in their name. pg_settings shows neither
// an application's own nor those of a library that is not loaded, but anyone can ask for one by name.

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
	if pgsql.SQLState(err) != pgsql.InsufficientPrivilege {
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
