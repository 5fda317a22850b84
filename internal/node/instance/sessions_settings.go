package instance

import (
	"maps"
	"slices"
	"strings"
)

// Startup parameters override postgresql.conf, ALTER SYSTEM, ALTER DATABASE and ALTER ROLE.
// holdfast's sessions pin every setting that could fail a query or change its result.

// peerSettings returns the pinned settings that any role may set.
func peerSettings(major int) map[string]string {
	s := map[string]string{
		"role": "none", "search_path": "pg_catalog", "local_preload_libraries": "", "exit_on_error": "off",
		"default_transaction_isolation": "read committed", "default_transaction_read_only": "off", "default_transaction_deferrable": "off",
		"statement_timeout": "0", "lock_timeout": "0", "idle_in_transaction_session_timeout": "0", "post_auth_delay": "0",
		"client_encoding": "UTF8", "DateStyle": "ISO", "IntervalStyle": "postgres", "bytea_output": "hex", "extra_float_digits": "1",
		"standard_conforming_strings": "on", "array_nulls": "on", "quote_all_identifiers": "off", "client_min_messages": "warning",
		"synchronous_commit": "local", "jit": "off", "max_parallel_workers_per_gather": "0",
		"debug_print_parse": "off", "debug_print_rewritten": "off", "debug_print_plan": "off",
	}
	if major >= 14 {
		s["idle_session_timeout"] = "0"
	}
	if major >= 17 {
		s["transaction_timeout"] = "0"
	}
	return s
}

// agentApplication is the application_name of the agent's local sessions.
const agentApplication = "holdfast"

// agentSettings adds settings that need a superuser, so a role that is none fails to log in.
func agentSettings(major int) map[string]string {
	s := peerSettings(major)
	maps.Copy(s, map[string]string{
		"application_name": agentApplication, "session_preload_libraries": "", "lc_messages": "C", "temp_file_limit": "-1",
		"update_process_title": "on", "track_activities": "on",
		"log_statement": "none", "log_duration": "off", "log_min_duration_statement": "-1", "log_min_duration_sample": "-1", "log_transaction_sample_rate": "0",

		"lock_timeout":             "250ms",   // a locked catalog must not look like a hung disk
		"session_replication_role": "replica", // skips event triggers, except ENABLE ALWAYS
	})
	if major >= 17 {
		s["event_triggers"] = "off"
	}
	return s
}

// toolOptions returns peerSettings as the value of libpq's options keyword.
func toolOptions(major int) string {
	s := peerSettings(major)
	var options []string
	for _, name := range slices.Sorted(maps.Keys(s)) {
		options = append(options, "-c "+name+"="+strings.ReplaceAll(s[name], " ", `\ `))
	}
	return strings.Join(options, " ")
}

// singleUserOptions returns agentSettings as arguments of postgres --single.
func singleUserOptions(major int) (args []string) {
	for name, value := range agentSettings(major) {
		if name != "role" && name != "exit_on_error" {
			args = append(args, "-c", name+"="+value)
		}
	}
	return args
}
