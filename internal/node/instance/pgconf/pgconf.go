// Package pgconf writes, reads and validates the configuration files of one Postgres.
package pgconf

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/postgres/explain"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
)

// Config owns the configuration files: the durable ones in the data directory and the permit
// on tmpfs.
type Config struct {
	*pgenv.Env

	ownMu sync.Mutex
	own   Own // from node.yaml

	Shared   clusterSettings
	networks atomic.Pointer[[]*net.IPNet] // see Rejects

	mu     sync.Mutex // held across writes to tmpfs, never to the data directory
	permit Permit
	durSSN cluster.SSN // in the durable configuration
}

// New returns the configuration for the user's settings. It does no I/O.
func New(en *pgenv.Env, own Own) *Config {
	return &Config{Env: en, own: own, durSSN: BlockAll}
}

// The durable configuration denies writes and replication. It includes the permit, a file on
// tmpfs that grants them. postgresql.conf belongs to the user except for its last line.
const (
	DurableName = "holdfast.conf"
	permitName  = "permit.conf"
	includeLine = "include = '" + DurableName + "'"
)

// managedSetting is a setting that holdfast forces.
type managedSetting struct {
	name, value  string
	since, until int // major versions that have it; 0 is unbounded
}

// durableSettings returns the forced settings that apply no matter who starts Postgres.
func durableSettings(ssn string, slotCap int64, reader bool) []managedSetting {
	all := []managedSetting{
		{name: SSNSetting, value: ssn},
		{name: "synchronous_commit", value: "on"},
		{name: "primary_conninfo"}, {name: "primary_slot_name"}, {name: "restore_command"}, {name: "archive_cleanup_command"},
		{name: "recovery_end_command"}, {name: "recovery_target"}, {name: "recovery_target_lsn"}, {name: "recovery_target_name"},
		{name: "recovery_target_time"}, {name: "recovery_target_xid"},
		{name: "recovery_target_timeline", value: "latest"},
		{name: "restart_after_crash", value: "off"},
		{name: "hot_standby", value: "on"},
		{name: "wal_log_hints", value: "on"},
		{name: "fsync", value: "on"}, {name: "full_page_writes", value: "on"},
		{name: "max_slot_wal_keep_size", value: strconv.FormatInt(slotCap>>20, 10) + "MB"},
		{name: "idle_replication_slot_timeout", value: "0", since: 18},
		{name: "wal_retrieve_retry_interval", value: "100ms"},
		{name: "wal_receiver_status_interval", value: "1s"},
		{name: "promote_trigger_file", until: 15},
		{name: "superuser_reserved_connections", value: strconv.Itoa(ReservedConnections)},
		{name: "lc_messages", value: "C"},
		{name: "password_encryption", value: "scram-sha-256"},
		{name: "update_process_title", value: "on"},
		{name: "log_destination", value: "stderr"},
		{name: "logging_collector", value: "off"},
		{name: "archive_mode", value: "off"}, // unless archiverText follows
		{name: "listen_addresses"},           // managed starts set it on the command line
	}
	if !reader { // a read replica is never promoted, so its replay may lag; see also standby.ConflictResolver
		all = append(all, managedSetting{name: "max_standby_streaming_delay", value: MaxQueryDelay.String()}, managedSetting{name: "max_standby_archive_delay", value: "200ms"},
			managedSetting{name: "recovery_min_apply_delay", value: "0"})
	}
	return all
}

// ReservedConnections lets the agent connect when clients use all other connections.
const ReservedConnections = 8

// MinimumSettings may be raised by the user, but not lowered.
var MinimumSettings = map[string]int{"max_wal_senders": 16, "max_replication_slots": 16}

func (m managedSetting) known(major int) bool {
	return (m.since == 0 || major >= m.since) && (m.until == 0 || major <= m.until)
}

// CommandLineSettings are passed at each managed start. They override every file and survive
// reloads.
var CommandLineSettings = map[string]func(*pgenv.Env) string{
	"hba_file":                func(en *pgenv.Env) string { return en.HBAPath() },
	"ident_file":              func(en *pgenv.Env) string { return en.IdentPath() },
	"unix_socket_directories": func(en *pgenv.Env) string { return en.RunDir },
	"unix_socket_permissions": func(*pgenv.Env) string { return "0777" },
	"listen_addresses":        func(en *pgenv.Env) string { return en.Address },
	"port":                    func(en *pgenv.Env) string { return strconv.Itoa(en.Port) },
	"ssl":                     func(*pgenv.Env) string { return "on" },
	"ssl_ca_file":             func(en *pgenv.Env) string { return filepath.Join(en.RunDir, "tls", "ca.crt") },
	"ssl_cert_file":           func(en *pgenv.Env) string { return filepath.Join(en.RunDir, "tls", "server.crt") },
	"ssl_key_file":            func(en *pgenv.Env) string { return filepath.Join(en.RunDir, "tls", "server.key") },
	"fsync":                   func(*pgenv.Env) string { return "on" },
	"full_page_writes":        func(*pgenv.Env) string { return "on" },
	"synchronous_commit":      func(*pgenv.Env) string { return "on" }, // roles, databases and sessions can still override it
	"restart_after_crash":     func(*pgenv.Env) string { return "off" },
	"logging_collector":       func(*pgenv.Env) string { return "off" },
	"log_destination":         func(*pgenv.Env) string { return "stderr" },
	"cluster_name":            func(en *pgenv.Env) string { return en.Cluster }, // appears in process titles
	"data_directory":          func(en *pgenv.Env) string { return en.DataDir },
}

// NodeConfig returns the user's configuration in node.yaml.
func (cf *Config) NodeConfig() Own {
	cf.ownMu.Lock()
	defer cf.ownMu.Unlock()
	return cf.own
}

// WALSyncMethod returns the user's wal_sync_method, which is pinned until the next start.
// After a reload to open_sync or open_datasync, a walreceiver would stop flushing its already
// open file and acknowledge WAL that is not on disk.
func (cf *Config) WALSyncMethod() string {
	return cmp.Or(cf.UserConfig().Settings["wal_sync_method"], SettingIn(cf.PostgresqlConf(), "wal_sync_method"), "fdatasync")
}

// durableText renders holdfast.conf: user settings, forced settings, then the tmpfs includes.
func (cf *Config) durableText(ssn cluster.SSN) string {
	own, users := cf.UserConfig(), cf.PostgresqlConf()
	var b strings.Builder
	b.WriteString(WrittenHeader + " Use `holdfast config set` or node.yaml.\n")
	for _, name := range slices.Sorted(maps.Keys(own.Settings)) {
		if value := own.Settings[name]; !isForcedValue(name, value, cf.Reader) {
			fmt.Fprintf(&b, "%s = %s\n", name, QuoteValue(value))
		}
	}
	b.WriteString(cf.defaultsText(own))
	wal := "replica"
	if given, ok := own.Settings["wal_level"]; strings.EqualFold(given, "logical") || !ok && SettingIn(users, "wal_level") == "logical" {
		wal = "logical"
	}
	fmt.Fprintf(&b, "wal_level = %s\n", wal)
	for _, name := range slices.Sorted(maps.Keys(MinimumSettings)) {
		n, _ := strconv.Atoi(own.Settings[name])
		before, _ := strconv.Atoi(SettingIn(users, name))
		fmt.Fprintf(&b, "%s = %d\n", name, max(n, before, MinimumSettings[name]))
	}
	slotCap := own.SlotCap
	if slotCap <= 0 {
		slotCap = slotCapFor(walDiskSize(cf.Env))
	}
	for _, m := range durableSettings(pgname.SSN(cf.Cluster, ssn), slotCap, cf.Reader) {
		if m.known(cf.Major) {
			fmt.Fprintf(&b, "%s = %s\n", m.name, QuoteValue(m.value))
		}
	}
	b.WriteString(archiverText(own.Settings))
	for _, path := range []string{filepath.Join(cf.RunDir, permitName), cf.ListenConfPath()} {
		fmt.Fprintf(&b, "include_if_exists = %s\n", QuoteValue(path))
	}
	return b.String()
}

// BlockAll makes every commit wait for a standby that does not exist.
var BlockAll = cluster.SSN{K: 1}

// Write brings the configuration files in the data directory up to date. It runs before every
// start and skips unchanged files.
func (cf *Config) Write(ssn cluster.SSN) error {
	if err := cf.WriteIfChanged(filepath.Join(cf.DataDir, DurableName), cf.durableText(ssn)); err != nil {
		return err
	}
	if err := cf.WriteIfChanged(filepath.Join(cf.DataDir, "pg_hba.conf"), HBAText(AccessClosed, nil, true)); err != nil {
		return err
	}
	if err := cf.WriteIfChanged(filepath.Join(cf.DataDir, "pg_ident.conf"), cf.IdentText()); err != nil {
		return err
	}
	if err := cf.includeLast(); err != nil {
		return err
	}
	return cf.cleanAutoConf()
}

// WrittenHeader begins each file of a data directory that holdfast replaces. It is a stored format.
const WrittenHeader = "# Written by holdfast: changes here are lost."

// IdentText renders pg_ident.conf, which maps system users and certificate names to holdfast's
// roles.
func (cf *Config) IdentText() string {
	var b strings.Builder
	b.WriteString(WrittenHeader + "\n")
	for _, u := range []string{"root", cf.User.Name} {
		for _, role := range []string{pgname.RoleAgent, pgname.RoleRescue, unprivileged.Role, explain.Role} {
			fmt.Fprintf(&b, "%s %q %s\n", identMap, u, role)
		}
	}
	for _, role := range []string{pgname.RoleReplication, pgname.RoleRewind} {
		for _, peer := range cf.AdmittedPeers() {
			fmt.Fprintf(&b, "%s %s %s\n", identMap, peer, role)
		}
	}
	return b.String()
}

// Repair undoes overrides of managed settings in postgresql.conf and postgresql.auto.conf.
func (cf *Config) Repair() error {
	err := cf.includeLast()
	return errors.Join(err, cf.cleanAutoConf())
}

// includeLast keeps the holdfast.conf include at the end of postgresql.conf, where nothing
// overrides it.
func (cf *Config) includeLast() error {
	path := filepath.Join(cf.DataDir, "postgresql.conf")
	have, err := cf.ReadAsPostgres(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text := withIncludeLast(string(have))
	if err == nil && text == string(have) {
		return nil
	}
	return cf.WriteDurable(path, []byte(text))
}

// cleanAutoConf removes managed settings from postgresql.auto.conf, which overrides every
// other file.
func (cf *Config) cleanAutoConf() error {
	path := filepath.Join(cf.DataDir, "postgresql.auto.conf")
	have, err := cf.ReadAsPostgres(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	text, gone := withoutSettings(string(have), cf.Conflicts)
	if len(gone) == 0 {
		return nil
	}
	cf.Log.Warn("removed managed settings from postgresql.auto.conf", "settings", strings.Join(gone, ", "))
	return cf.WriteDurable(path, []byte(text))
}

// Conflicts reports whether a setting would override a value that holdfast manages.
func (cf *Config) Conflicts(name, value string) bool {
	if _, command := CommandLineSettings[name]; command {
		return true
	}
	if least, ok := MinimumSettings[name]; ok {
		n, err := strconv.Atoi(value)
		given, _ := strconv.Atoi(cf.UserConfig().Settings[name])
		return err != nil || n < max(least, given)
	}
	if name == "wal_level" {
		return value != "logical"
	}
	return slices.ContainsFunc(durableSettings("", 0, cf.Reader), func(m managedSetting) bool { return m.name == name })
}

// PostgresqlConf returns the text of postgresql.conf, without its includes.
func (cf *Config) PostgresqlConf() string {
	text, _ := cf.ReadAsPostgres(filepath.Join(cf.DataDir, "postgresql.conf"))
	return string(text)
}

// DurableSSN returns the SSN that applies without a permit.
func (cf *Config) DurableSSN() cluster.SSN {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.durSSN
}

// SetDurableSSN changes it from the next Write on.
func (cf *Config) SetDurableSSN(ssn cluster.SSN) {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	cf.durSSN = ssn
}

// SetUserConfig replaces NodeConfig from the next Write on.
func (cf *Config) SetUserConfig(own Own) {
	cf.ownMu.Lock()
	defer cf.ownMu.Unlock()
	cf.own = own
}

// Own is the user's Postgres configuration.
type Own struct {
	Settings map[string]string // see CheckSettings
	HBA      []string          // pg_hba.conf rules that apply while client access is open; see CheckHBA
	SlotCap  int64             // maximum WAL that a slot retains, in bytes; 0 sizes it from the disk

	MaxReplayDelay  time.Duration // how long a promotion may wait for replay; 0 selects the default
	ThrottleCommits bool          // a primary slows commits to keep standbys within that
}

// ReplayLimit returns replay.max_delay or its default.
func (o Own) ReplayLimit() time.Duration { return cmp.Or(o.MaxReplayDelay, 30*time.Second) }

// walDiskSize returns the size of the file system that has or will have pg_wal, or 0.
func walDiskSize(en *pgenv.Env) int64 {
	for path := filepath.Join(en.DataDir, "pg_wal"); ; path = filepath.Dir(path) {
		if _, size, err := diskspace.Stat(path); err == nil || path == filepath.Dir(path) {
			return size
		}
	}
}

// slotCapFor returns the default limit on the WAL that a slot retains: a tenth of the disk, or on a
// small one a quarter, up to 10 GB. Whole gigabytes keep it steady where the size varies, as on ZFS.
func slotCapFor(diskSize int64) int64 {
	const gb = 1 << 30
	return max(diskSize/10, min(diskSize/4, 10*gb), gb) / gb * gb
}

// MaxQueryDelay is max_standby_streaming_delay, at Postgres's default.
const MaxQueryDelay = 30 * time.Second

// AgentSettings needs a superuser, so a role that is none fails to log in. A locked catalog must
// not look like a hung disk.
func AgentSettings(major int) pgsession.Settings {
	return pgsession.Superuser(major).With("application_name", pgname.AgentApplication, "lock_timeout", "250ms")
}

// ConfFileSettings returns the settings in postgresql.conf and its includes, except those that
// holdfast replaces with values of its own.
func (cf *Config) ConfFileSettings() map[string]string {
	c := cf.userFiles()
	own, durable := cf.UserConfig().Settings, cf.durableText(BlockAll)
	maps.DeleteFunc(c.Values, func(name, value string) bool {
		_, managed := managedProblem(name)
		_, configured := own[name]
		written := SettingIn(durable, name)
		return managed || !configured && written != "" && written != value
	})
	return c.Values
}
