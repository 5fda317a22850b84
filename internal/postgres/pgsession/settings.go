package pgsession

import (
	"maps"
	"slices"
	"strings"
)

// Settings are startup parameters. They override postgresql.conf, ALTER SYSTEM, ALTER DATABASE and
// ALTER ROLE. The functions that return them take the server's major version, or 0 if it is unknown.
type Settings map[string]string

// since has the first major version of each setting that not all supported servers know.
var since = map[string]int{"idle_session_timeout": 14, "transaction_timeout": 17, "event_triggers": 17}

// limits could end a session or refuse its statements. Any role may set them.
var limits = Settings{
	"role": "none", "local_preload_libraries": "", "exit_on_error": "off", "post_auth_delay": "0",
	"default_transaction_isolation": "read committed", "default_transaction_read_only": "off", "default_transaction_deferrable": "off",
	"statement_timeout": "0", "lock_timeout": "0", "transaction_timeout": "0",
	"idle_in_transaction_session_timeout": "0", "idle_session_timeout": "0",
}

// superuserLimits need a superuser, so any other role fails to log in with them.
var superuserLimits = Settings{
	"session_preload_libraries": "", "event_triggers": "off", "temp_file_limit": "-1", "lc_messages": "C",
	"zero_damaged_pages": "off", "ignore_checksum_failure": "off", "ignore_system_indexes": "off",
	"pg_stat_statements.track": "none",
}

// results could change what a statement means, what it returns or how long it takes.
var results = Settings{
	"search_path": "pg_catalog", "client_encoding": "UTF8", "client_min_messages": "warning",
	"DateStyle": "ISO", "IntervalStyle": "postgres", "bytea_output": "hex", "extra_float_digits": "1",
	"standard_conforming_strings": "on", "array_nulls": "on", "quote_all_identifiers": "off", "transform_null_equals": "off",
	"synchronous_commit": "local", "jit": "off", "max_parallel_workers_per_gather": "0",
	"debug_print_parse": "off", "debug_print_rewritten": "off", "debug_print_plan": "off",
}

// unobtrusive keeps a superuser's session out of the server log, and visible in the process list.
var unobtrusive = Settings{
	"log_statement": "none", "log_duration": "off", "log_min_duration_statement": "-1", "log_min_duration_sample": "-1", "log_transaction_sample_rate": "0",
	"update_process_title": "on", "track_activities": "on",
	"session_replication_role": "replica", // skips triggers and event triggers, except ENABLE ALWAYS
}

// Unlogged keeps a session's statements and errors out of the server log and of pg_stat_statements.
// Only a superuser may set these, so another role needs them from ALTER ROLE.
var Unlogged = Settings{
	"log_min_messages": "panic", "log_min_error_statement": "panic", "log_statement": "none", "log_min_duration_statement": "-1",
	"log_min_duration_sample": "-1", "log_transaction_sample_rate": "0", "pg_stat_statements.track": "none",
}

// AnyRole pins what a role without privileges may set.
func AnyRole(major int) Settings { return merge(major, limits, results) }

// Superuser pins every setting that could fail one of our statements or change its result.
func Superuser(major int) Settings {
	return merge(major, limits, superuserLimits, results, unobtrusive)
}

// Maintenance is for a superuser's statements that evaluate users' expressions, which need the
// other settings of their database. Such statements must qualify every name.
func Maintenance(major int) Settings { return merge(major, limits, superuserLimits) }

func merge(major int, groups ...Settings) Settings {
	s := Settings{}
	for _, group := range groups {
		maps.Copy(s, group)
	}
	maps.DeleteFunc(s, func(name, _ string) bool { return major != 0 && major < since[name] })
	return s
}

// With returns a copy that also has these names and values.
func (s Settings) With(pairs ...string) Settings {
	s = merge(0, s)
	for pair := range slices.Chunk(pairs, 2) {
		s[pair[0]] = pair[1]
	}
	return s
}

// Without returns a copy that leaves these settings to the server.
func (s Settings) Without(names ...string) Settings {
	s = merge(0, s)
	for _, name := range names {
		delete(s, name)
	}
	return s
}

// Options returns the value of PGOPTIONS, or of libpq's options keyword.
func (s Settings) Options() string {
	escape := strings.NewReplacer(`\`, `\\`, " ", `\ `)
	var options []string
	for _, name := range slices.Sorted(maps.Keys(s)) {
		options = append(options, "-c "+name+"="+escape.Replace(s[name]))
	}
	return strings.Join(options, " ")
}

// SQL returns a statement for a session that has logged in. The server skips what it does not know.
func (s Settings) SQL() string {
	s = s.Without("role", "post_auth_delay", "local_preload_libraries", "client_encoding") // these belong to the login
	var rows []string
	for _, name := range slices.Sorted(maps.Keys(s)) {
		rows = append(rows, "($$"+name+"$$, $$"+s[name]+"$$)")
	}
	return "SELECT pg_catalog.set_config(n, v, false) FROM (VALUES " + strings.Join(rows, ", ") + ") s (n, v) WHERE pg_catalog.current_setting(n, true) IS NOT NULL"
}

// SingleUserArgs returns arguments of postgres --single, which then stops at the first error.
func (s Settings) SingleUserArgs() (args []string) {
	s = s.Without("role").With("exit_on_error", "on")
	for _, name := range slices.Sorted(maps.Keys(s)) {
		args = append(args, "-c", name+"="+s[name])
	}
	return args
}
