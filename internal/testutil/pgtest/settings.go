package pgtest

// HostileSettingsSQL returns one text of lines like "name = 'value'". They change every setting that a
// user can put on a role, a database or the cluster, to a low or a high extreme. The server may refuse some.
func HostileSettingsSQL(high bool) string {
	extreme := `CASE vartype WHEN 'enum' THEN (array_remove(enumvals, setting))[1] WHEN 'integer' THEN greatest(min_val::int, 1)::text ELSE min_val END`
	if high {
		extreme = `CASE vartype WHEN 'enum' THEN (array_remove(enumvals, setting))[cardinality(array_remove(enumvals, setting))] ELSE max_val END`
	}
	return `SELECT string_agg(format('%s = %L', name, value), E'\n' ORDER BY name) FROM (
		SELECT name, CASE vartype WHEN 'bool' THEN (NOT boot_val::bool)::text ELSE ` + extreme + ` END FROM pg_settings
			WHERE context IN ('user', 'superuser') AND vartype <> 'string' AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
				AND name <> 'log_statement_stats' -- no server starts with both it and log_parser_stats
		UNION ALL VALUES ('search_path', 'nowhere'), ('role', 'pg_monitor'), ('client_encoding', 'SJIS'), ('DateStyle', 'German, DMY'), ('TimeZone', 'Asia/Kathmandu'),
			('session_preload_libraries', 'missing'), ('local_preload_libraries', 'missing'), ('dynamic_library_path', '/nowhere'), ('application_name', 'other'),
			('default_tablespace', 'nowhere'), ('temp_tablespaces', 'nowhere'), ('timezone_abbreviations', 'India')) s (name, value)`
}
