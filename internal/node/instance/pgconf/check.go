package pgconf

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster/patching"
	"github.com/holdfast-db/holdfast/internal/node/instance/usage"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/hba"
)

// Problem describes a rejected setting or pg_hba rule.
type Problem struct{ Name, Why, Fix string }

func (p Problem) String() string { return p.Name + ": " + p.Why + ". " + p.Fix }

const FixRemove = "Remove the setting"

// managedProblem explains why the user cannot change a managed setting.
func managedProblem(name string) (Problem, bool) {
	p := Problem{Name: name, Fix: FixRemove}
	switch name {
	case "fsync", "full_page_writes":
		p.Why = "without it a power cut damages the data directory"
		p.Fix = "Remove the setting or set it to on"
	case "synchronous_standby_names":
		p.Why = "holdfast chooses the synchronous standbys"
		p.Fix = "Remove the setting; k sets the number of required acknowledgements"
	case "synchronous_commit":
		p.Why = "holdfast fixes the server default at on; with a lower level a failover could lose any acknowledged commit"
		p.Fix = "Remove the setting; choose another level, such as remote_apply, with SET or ALTER ROLE"
	case "primary_conninfo", "primary_slot_name", "recovery_target_timeline", "hot_standby", "wal_receiver_status_interval",
		"wal_retrieve_retry_interval", "wal_log_hints", "recovery_target", "recovery_target_lsn", "recovery_target_name", "recovery_target_time",
		"recovery_target_xid", "recovery_end_command", "archive_cleanup_command":
		p.Why = "holdfast manages replication and recovery"
	case "archive_mode":
		p.Why = "only the primary archives; after a failover holdfast queues the WAL that the old primary left"
		p.Fix = "Set it to on or off, or remove it: archive_command turns it on"
	case "restore_command":
		p.Why = "holdfast manages WAL retention and restore, so that an abandoned timeline is never replayed"
	case "restart_after_crash":
		p.Why = "an automatic restart would expose unacknowledged commits; holdfast restarts Postgres with client access closed"
	case "max_standby_streaming_delay", "max_standby_archive_delay":
		p.Why = "a query on a standby could delay its promotion"
		p.Fix = "Remove the setting; it is allowed only on a read replica"
	case "recovery_min_apply_delay":
		p.Why = "a delayed standby cannot be promoted"
		p.Fix = "Remove the setting; it is allowed only on a read replica"
	case "promote_trigger_file":
		p.Why = "only holdfast may promote a standby"
	case "max_slot_wal_keep_size", "idle_replication_slot_timeout":
		p.Why = "holdfast limits the WAL that slots retain, and members' slots must not time out"
		p.Fix = "Remove the setting; set the node's slot cap instead"
	case "superuser_reserved_connections":
		p.Why = "the agent needs reserved connections when clients use all others"
	case "cluster_name":
		p.Why = "holdfast sets it to the cluster's name and relies on it in process titles"
	case "lc_messages", "log_destination", "logging_collector", "update_process_title":
		p.Why = "the agent reads the server log and process titles"
		p.Fix = "Remove the setting; the log is postgres.log in the node's state directory"
	case "listen_addresses", "port", "unix_socket_directories", "unix_socket_permissions":
		p.Why = "holdfast sets where Postgres listens, so that the other nodes can connect"
		p.Fix = "Remove the setting; set the node's address and port in members"
	case "hba_file", "ident_file":
		p.Why = "holdfast controls client access through these files"
		p.Fix = "Remove the setting; put your rules in postgres.hba"
	case "ssl", "ssl_ca_file", "ssl_cert_file", "ssl_key_file":
		p.Why = "replication authenticates with certificates that holdfast manages"
		p.Fix = "Remove the setting; name your own server certificate in postgres.tls"
	case "password_encryption":
		p.Why = "passwords are stored as scram-sha-256"
	case "data_directory", "config_file", "external_pid_file":
		p.Why = "holdfast sets the server's file locations"
		p.Fix = "Remove the setting; use postgres.data"
	default:
		return Problem{}, false
	}
	return p, true
}

// replicaSettings may be set on a read replica only.
var replicaSettings = []string{"max_standby_streaming_delay", "max_standby_archive_delay", "recovery_min_apply_delay"}

// CheckSettings returns the problems in the user's settings, sorted by name. A managed setting
// is accepted if it has the value that holdfast forces.
func CheckSettings(settings map[string]string, reader bool) []Problem {
	var out []Problem
	for _, given := range slices.Sorted(maps.Keys(settings)) {
		name, value := strings.ToLower(strings.TrimSpace(given)), settings[given]
		p, bad := managedProblem(name)
		bad = bad && (name != given || !isForcedValue(name, value, reader)) && (!reader || !slices.Contains(replicaSettings, name))
		bad = bad && (name != "archive_mode" || CanonicalBool(value) != "on")
		switch {
		case bad:
		case name != given || !validSettingName(name):
			p, bad = Problem{Name: given, Why: "invalid setting name", Fix: "Use the lowercase name from the PostgreSQL documentation"}, true
		case strings.ContainsAny(value, "\n\r\x00"):
			p, bad = Problem{Name: name, Why: "the value spans several lines", Fix: "Put it on one line"}, true
		default:
			p, bad = checkValue(name, value)
		}
		if bad {
			out = append(out, p)
		}
	}
	return out
}

func validSettingName(name string) bool {
	return name != "" && !strings.ContainsFunc(name, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '_' && r != '.'
	})
}

// checkValue checks the settings that the user may change within limits.
func checkValue(name, value string) (Problem, bool) {
	n, err := strconv.Atoi(strings.TrimSpace(value))
	off := CanonicalBool(value) == "off"
	const most = 4 * ReservedConnections
	if strings.HasPrefix(name, "holdfast.long") && name != usage.LongTransactionSetting {
		return Problem{name, "holdfast has no such setting", "Use " + usage.LongTransactionSetting}, true
	}
	if strings.HasPrefix(name, "holdfast.patch") && name != patching.Setting {
		return Problem{name, "holdfast has no such setting", "Use " + patching.Setting}, true
	}
	switch name {
	case patching.Setting:
		if _, err := patching.ParseWindow(value); err != nil {
			return Problem{name, err.Error(), "Use a value such as " + patching.DefaultWindow + ", or off"}, true
		}
	case usage.LongTransactionSetting:
		if _, ok := usage.ParseLongTransaction(value); !ok {
			return Problem{name, "this is no duration", "Use a value such as 8h, or off"}, true
		}
	case "wal_level":
		if !strings.EqualFold(value, "replica") && !strings.EqualFold(value, "logical") {
			return Problem{name, "standbys need replica or logical", "Remove the setting or set it to logical"}, true
		}
	case "max_wal_senders", "max_replication_slots":
		if err != nil || n < MinimumSettings[name] {
			return Problem{name, fmt.Sprintf("the cluster itself needs up to %d", MinimumSettings[name]), "Remove the setting or raise it"}, true
		}
	case "max_connections":
		if err != nil || n < most {
			return Problem{name, fmt.Sprintf("the agent reserves %d connections, so fewer than %d leaves too few for clients", ReservedConnections, most), fmt.Sprintf("Set at least %d", most)}, true
		}
	case "reserved_connections":
		if err != nil || n > most {
			return Problem{name, "it leaves too few connections for clients", fmt.Sprintf("Set at most %d", most)}, true
		}
	case "data_sync_retry":
		if !off {
			return Problem{name, "the kernel may drop data after a failed fsync, so a successful retry proves nothing", FixRemove}, true
		}
	case "zero_damaged_pages", "ignore_checksum_failure", "ignore_invalid_pages", "allow_in_place_tablespaces":
		if !off {
			return Problem{name, "it hides damage instead of reporting it", FixRemove}, true
		}
	case "wal_sync_method":
		if strings.EqualFold(value, "fsync_writethrough") {
			return Problem{name, "Linux does not support this method", FixRemove}, true
		}
	case "wal_init_zero", "wal_recycle":
		return Problem{}, false
	}
	return Problem{}, false
}

// CheckHBA returns the problems in the user's pg_hba rules; Name is the rule. One invalid rule
// would make Postgres ignore the whole file when client access opens.
func CheckHBA(rules []string) []Problem {
	var out []Problem
	for _, line := range rules {
		if why, fix := hba.Check(line); why != "" {
			out = append(out, Problem{Name: line, Why: why, Fix: fix})
		}
	}
	return out
}

// minMinor is the first minor release of each major without a startup race in which commits
// skip the wait for synchronous standbys.
var minMinor = map[int]int{13: 21, 14: 18, 15: 13, 16: 9, 17: 5, 18: 0, 19: 0}

// CheckVersion refuses server versions that cannot give the cluster's guarantees.
func CheckVersion(major, minor int) error {
	if major < postgres.MinMajor || major > postgres.MaxMajor {
		return fmt.Errorf("PostgreSQL %d.%d is not supported: use version %d to %d", major, minor, postgres.MinMajor, postgres.MaxMajor)
	}
	if least := minMinor[major]; minor < least {
		return fmt.Errorf("PostgreSQL %d.%d can skip synchronous replication right after startup: upgrade to %d.%d or later", major, minor, major, least)
	}
	return nil
}

// isForcedValue reports whether a user setting only repeats a constant that holdfast forces.
func isForcedValue(name, value string, reader bool) bool {
	if name == "max_slot_wal_keep_size" { // depends on the node's slot cap
		return false
	}
	forced := append(durableSettings("", 0, reader), managedSetting{name: "ssl", value: "on"})
	return slices.ContainsFunc(forced, func(m managedSetting) bool {
		// Empty values are placeholders that the permit or the command line overrides.
		return m.name == name && m.value != "" && (strings.EqualFold(value, m.value) || CanonicalBool(value) == m.value)
	})
}
