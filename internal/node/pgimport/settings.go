//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// This file gives the target the database's settings. They apply from the start, because indexes,
// constraints, generated columns and materialized views can depend on them.

// settingNames are the settings that roles and databases can have on the target, in lower case.
type settingNames []string

func readSettingNames(ctx context.Context, target *pgx.Conn) (settingNames, error) {
	return column[string](ctx, target, `SELECT lower(name) FROM pg_settings WHERE context IN ('user', 'superuser')
		AND name NOT IN ('default_tablespace', 'temp_tablespaces') UNION ALL SELECT 'role'`)
}

func (known settingNames) accepts(setting string) bool {
	name, _, _ := strings.Cut(setting, "=")
	return strings.Contains(name, ".") || slices.Contains(known, strings.ToLower(name))
}

func (known settingNames) filter(settings []string) []string {
	return slices.DeleteFunc(slices.Clone(settings), func(s string) bool { return !known.accepts(s) })
}

var listItem = regexp.MustCompile(`"((?:[^"]|"")*)"|[^\s,]+`)

// splitList splits a value such as that of search_path.
func splitList(text string) (items []string) {
	for _, m := range listItem.FindAllStringSubmatch(text, -1) {
		if m[0][0] == '"' {
			m[0] = strings.ReplaceAll(m[1], `""`, `"`)
		}
		items = append(items, m[0])
	}
	return items
}

// settingStatements turns stored name=value pairs into statements, as pg_dump does.
func settingStatements(alter string, settings []string) (statements []string) {
	for _, setting := range settings {
		name, text, _ := strings.Cut(setting, "=")
		statements = append(statements, alter+" SET "+ident(name)+" = "+settingValue(name, text))
	}
	return statements
}

func settingValue(name, text string) string {
	if name != "search_path" && !strings.HasSuffix(name, "_preload_libraries") {
		return literal(text)
	}
	items := splitList(text) // Postgres quotes each item itself
	for i, item := range items {
		items[i] = literal(item)
	}
	return cmp.Or(strings.Join(items, ", "), "''")
}

// resultSettings change what a query returns.
var resultSettings = []string{"TimeZone", "timezone_abbreviations", "DateStyle", "IntervalStyle", "search_path", "default_text_search_config", "lc_monetary",
	"lc_numeric", "lc_time", "extra_float_digits", "bytea_output", "xmlbinary", "xmloption", "array_nulls", "transform_null_equals",
	"standard_conforming_strings", "default_transaction_isolation", "backslash_quote", "gin_fuzzy_search_limit", "lo_compat_privileges"}

// ownSettingsSQL undoes sessionSettings for one transaction, where that cannot change how rows are read in.
const ownSettingsSQL = `SET LOCAL TimeZone TO DEFAULT; SET LOCAL DateStyle TO DEFAULT; SET LOCAL IntervalStyle TO DEFAULT;
SET LOCAL extra_float_digits TO DEFAULT; SET LOCAL bytea_output TO DEFAULT; SET LOCAL quote_all_identifiers = off`

// neutralSettings override the database's in the import's own sessions, which include those of
// pg_restore and the apply worker. A server skips the settings that it does not know.
var neutralSettings = []string{"role=none", "event_triggers=off",
	"default_transaction_read_only=off", "default_transaction_isolation=read committed", "statement_timeout=0", "lock_timeout=0", "transaction_timeout=0",
	"idle_session_timeout=0", "idle_in_transaction_session_timeout=0", "temp_file_limit=-1", "exit_on_error=off",
	"lc_messages=C", "lc_monetary=C", "xmloption=content", "array_nulls=on"}

func alterOwnSessions(database string) string {
	return "ALTER ROLE " + superuser + " IN DATABASE " + ident(database)
}

// ownScopesSQL selects the rows of pg_db_role_setting that apply to this session.
const ownScopesSQL = `setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user))
	AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))`

// serverDefaults returns the resultSettings of the server, except those that this session's role or database hides.
func serverDefaults(ctx context.Context, c *pgx.Conn) (map[string]string, error) {
	return value[map[string]string](ctx, c, `SELECT coalesce(json_object_agg(name, reset_val), '{}') FROM pg_settings WHERE name = ANY ($1::text[]) AND name NOT IN (
		SELECT split_part(unnest(setconfig), '=', 1) FROM pg_db_role_setting WHERE (setrole, setdatabase) <> (0::oid, 0::oid)
		AND `+ownScopesSQL+`)`, resultSettings)
}

// changedDefaults returns the source's values that would give other results than the target's.
func changedDefaults(source, target map[string]string) (settings []string) {
	normal := func(text string) string {
		switch text = strings.ToLower(strings.NewReplacer("-8", "8", " ", "").Replace(text)); text {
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

// roleSettings returns what a role's sessions on the source get from the role and the database,
// as far as it can change a result. Later items win.
func roleSettings(ctx context.Context, source *pgx.Conn, role string) ([]string, error) {
	return column[string](ctx, source, `SELECT item FROM pg_db_role_setting, unnest(setconfig) item, split_part(item, '=', 1) name
		WHERE setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = $1)) AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
		AND (name = ANY ($2::text[]) OR name LIKE '%.%') ORDER BY setrole <> 0, setdatabase <> 0`, role, resultSettings)
}

// actAsSQL returns a statement that gives one transaction the settings of a role on the source.
func actAsSQL(ctx context.Context, source *pgx.Conn, role string) (string, error) {
	defaults, err1 := serverDefaults(ctx, source)
	settings, err2 := roleSettings(ctx, source, role)
	// The target's session can be older than the custom settings of its database.
	sql := ownSettingsSQL + `; SELECT set_config(name, substr(item, length(name) + 2), true) FROM pg_db_role_setting, unnest(setconfig) item, split_part(item, '=', 1) name
		WHERE setrole = 0 AND setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) AND name LIKE '%.%';
		SET LOCAL search_path TO DEFAULT; SELECT NULL`
	for _, setting := range append(changedDefaults(defaults, neutralDefaults), settings...) {
		if name, text, _ := strings.Cut(setting, "="); name != "default_transaction_isolation" && name != "standard_conforming_strings" {
			sql += ", pg_catalog.set_config(" + literal(name) + ", " + literal(text) + ", true)"
		}
	}
	return sql, errors.Join(err1, err2)
}

// neutralDefaults spares a member the locales that behave like C.
var neutralDefaults = map[string]string{"lc_monetary": "C", "lc_numeric": "C", "lc_time": "C"}

// settingsPlan holds the statements that give the target the database's settings.
type settingsPlan struct {
	statements []string
	pinned     []string // settings of the source's server that become the database's

	// Settings that only the cluster's role has, as "name of role".
	overridden, inherited []string
}

// closesSource matches the setting with which the cutover, or the user, stops writes.
func closesSource(setting string) bool {
	return strings.HasPrefix(setting, "default_transaction_read_only=")
}

// planSettings needs the roles on the target.
func planSettings(ctx context.Context, p pair, target server, database string) (plan settingsPlan, err error) {
	admin, err := target.connect(ctx, "postgres", nil)
	if err != nil {
		return plan, err
	}
	defer closeConn(admin)
	type scope struct {
		Role     string
		Settings []string
	}
	const scopesSQL = `SELECT rolname AS role, setconfig AS settings FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole
		WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) ORDER BY 1`
	scopes, err1 := records[scope](ctx, p.source, scopesSQL)
	from, err2 := serverDefaults(ctx, p.source)
	d, err3 := record[struct{ Owner string }](ctx, p.source, databaseSQL)
	owners, err4 := roleSettings(ctx, p.source, d.Owner)
	to, err5 := serverDefaults(ctx, admin)
	known, err6 := readSettingNames(ctx, admin)
	roles, _, err7 := readRoles(ctx, admin)
	carried, _, err8 := readCarriedRoles(ctx, p.source)
	everyone, err9 := column[string](ctx, p.source, "SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setrole = 0 AND setdatabase = 0")
	custom, err10 := changedCustomSettings(ctx, p.source, admin)
	if err := cmp.Or(err1, err2, err3, err4, err5, err6, err7, err8, err9, err10); err != nil {
		return plan, err
	}
	// ALTER ROLE ALL ranks between the server and the database, whose own settings follow below.
	everyone = slices.DeleteFunc(known.filter(everyone), closesSource)
	plan.pinned = union(slices.Concat(changedDefaults(from, to), custom), everyone)
	alterDatabase := "ALTER DATABASE " + ident(database)
	plan.statements = settingStatements(alterDatabase, plan.pinned)
	existing := map[string]role{}
	for _, r := range roles {
		existing[r.Name] = r
	}
	var shared []string // what the source's sessions get without a setting of their role
	for _, name := range slices.Sorted(maps.Keys(from)) {
		shared = append(shared, name+"="+from[name])
	}
	shared = slices.Concat([]string{"role=none"}, shared, plan.pinned)
	for _, s := range scopes {
		if s.Role == "" {
			shared = append(shared, slices.DeleteFunc(slices.Clone(s.Settings), closesSource)...)
		}
	}
	for _, r := range carried.roles { // a role that the cluster had before gets its settings in this database only
		if settings := known.filter(r.Settings); !slices.Equal(settings, existing[r.Name].Settings) {
			scopes = slices.Insert(scopes, 0, scope{r.Name, settings})
		}
		scopes = slices.Insert(scopes, 0, scope{r.Name, r.encoded}, scope{r.Name, plan.override(existing[r.Name], r, shared)})
	}
	for _, s := range scopes {
		alter, settings := "ALTER ROLE "+ident(s.Role)+" IN DATABASE "+ident(database), known.filter(s.Settings)
		if s.Role == "" {
			alter, settings = alterDatabase, slices.DeleteFunc(settings, closesSource)
		} else if existing[s.Role].Name == "" {
			continue
		}
		plan.statements = append(plan.statements, settingStatements(alter, settings)...)
	}
	plan.statements = append(plan.statements, settingStatements(alterOwnSessions(database), known.filter(slices.Concat(owners, neutralSettings)))...)
	return plan, nil
}

// override returns the values in shared, of which later ones win, for the settings that a role has
// only in the cluster. They would otherwise reach its sessions in the imported database.
func (plan *settingsPlan) override(have, want role, shared []string) (settings []string) {
	last := func(all []string, name string) string {
		for _, setting := range slices.Backward(all) {
			if n, _, _ := strings.Cut(setting, "="); strings.EqualFold(n, name) {
				return setting
			}
		}
		return ""
	}
	for _, setting := range have.Settings {
		name, _, _ := strings.Cut(setting, "=")
		switch theirs := last(shared, name); {
		case last(slices.Concat(want.Settings, want.encoded), name) != "" || theirs == setting:
		case theirs == "":
			plan.inherited = append(plan.inherited, withoutSecrets([]string{setting})[0]+" of "+have.Name)
		default:
			settings, plan.overridden = append(settings, theirs), append(plan.overridden, name+" of "+have.Name)
		}
	}
	return settings
}

// apply replaces the settings of the target's database. The commit that ends the phase waits for the standbys.
func (plan settingsPlan) apply(ctx context.Context, target *pgx.Conn) error {
	resets, err := column[string](ctx, target, `SELECT CASE setrole WHEN 0 THEN 'ALTER' ELSE format('ALTER ROLE %I IN', pg_get_userbyid(setrole)) END
		|| format(' DATABASE %I RESET ALL', datname) FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase WHERE datname = current_database()`)
	if err != nil {
		return err
	}
	// With quoting on, Postgres would store a search_path in another spelling than the source's.
	setup := []string{"SET LOCAL quote_all_identifiers = off", "SET LOCAL synchronous_commit = off"}
	return rejection("copy the database's settings", execAll(ctx, target, strings.Join(slices.Concat(setup, resets, plan.statements), ";\n")))
}
