package instance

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
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// pgConfig owns the configuration files: the durable ones in the data directory and the permit
// on tmpfs.
type pgConfig struct {
	*env

	ownMu sync.Mutex
	own   Own // from node.yaml

	shared   clusterSettings
	networks atomic.Pointer[[]*net.IPNet] // see Rejects

	mu     sync.Mutex // held across writes to tmpfs, never to the data directory
	permit permit
	durSSN cluster.SSN // in the durable configuration
}

// newPGConfig returns the configuration for the user's settings. It does no I/O.
func newPGConfig(en *env, own Own) *pgConfig {
	return &pgConfig{env: en, own: own, durSSN: ssnBlockAll}
}

// The durable configuration denies writes and replication. It includes the permit, a file on
// tmpfs that grants them. postgresql.conf belongs to the user except for its last line.
const (
	durableName = "holdfast.conf"
	permitName  = "permit.conf"
	includeLine = "include = '" + durableName + "'"
)

// managedSetting is a setting that holdfast forces.
type managedSetting struct {
	name, value  string
	since, until int // major versions that have it; 0 is unbounded
}

// durableSettings returns the forced settings that apply no matter who starts Postgres.
func durableSettings(ssn string, slotCap int64, reader bool) []managedSetting {
	all := []managedSetting{
		{name: ssnSetting, value: ssn},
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
		{name: "superuser_reserved_connections", value: strconv.Itoa(reservedConnections)},
		{name: "lc_messages", value: "C"},
		{name: "password_encryption", value: "scram-sha-256"},
		{name: "update_process_title", value: "on"},
		{name: "log_destination", value: "stderr"},
		{name: "logging_collector", value: "off"},
		{name: "archive_mode", value: "off"}, // unless archiverText follows
		{name: "listen_addresses"},           // managed starts set it on the command line
	}
	if !reader { // a read replica is never promoted, so its replay may lag; see also conflictResolver
		all = append(all, managedSetting{name: "max_standby_streaming_delay", value: maxQueryDelay.String()}, managedSetting{name: "max_standby_archive_delay", value: "200ms"},
			managedSetting{name: "recovery_min_apply_delay", value: "0"})
	}
	return all
}

// reservedConnections lets the agent connect when clients use all other connections.
const reservedConnections = 8

// minimumSettings may be raised by the user, but not lowered.
var minimumSettings = map[string]int{"max_wal_senders": 16, "max_replication_slots": 16}

func (m managedSetting) known(major int) bool {
	return (m.since == 0 || major >= m.since) && (m.until == 0 || major <= m.until)
}

// commandLineSettings are passed at each managed start. They override every file and survive
// reloads.
var commandLineSettings = map[string]func(*env) string{
	"hba_file":                func(en *env) string { return en.hbaPath() },
	"ident_file":              func(en *env) string { return en.identPath() },
	"unix_socket_directories": func(en *env) string { return en.cfg.RunDir },
	"unix_socket_permissions": func(*env) string { return "0777" },
	"listen_addresses":        func(en *env) string { return en.cfg.Address },
	"port":                    func(en *env) string { return strconv.Itoa(en.cfg.Port) },
	"ssl":                     func(*env) string { return "on" },
	"ssl_ca_file":             func(en *env) string { return filepath.Join(en.cfg.RunDir, "tls", "ca.crt") },
	"ssl_cert_file":           func(en *env) string { return filepath.Join(en.cfg.RunDir, "tls", "server.crt") },
	"ssl_key_file":            func(en *env) string { return filepath.Join(en.cfg.RunDir, "tls", "server.key") },
	"fsync":                   func(*env) string { return "on" },
	"full_page_writes":        func(*env) string { return "on" },
	"synchronous_commit":      func(*env) string { return "on" }, // roles, databases and sessions can still override it
	"restart_after_crash":     func(*env) string { return "off" },
	"logging_collector":       func(*env) string { return "off" },
	"log_destination":         func(*env) string { return "stderr" },
	"cluster_name":            func(en *env) string { return en.cfg.Cluster }, // appears in process titles
	"data_directory":          func(en *env) string { return en.cfg.DataDir },
}

func (cf *pgConfig) nodeConfig() Own {
	cf.ownMu.Lock()
	defer cf.ownMu.Unlock()
	return cf.own
}

// walSyncMethod returns the user's wal_sync_method, which is pinned until the next start.
// After a reload to open_sync or open_datasync, a walreceiver would stop flushing its already
// open file and acknowledge WAL that is not on disk.
func (cf *pgConfig) walSyncMethod() string {
	return cmp.Or(cf.userConfig().Settings["wal_sync_method"], settingIn(cf.postgresqlConf(), "wal_sync_method"), "fdatasync")
}

// deadClientDefaults free the locks of a client whose host has died, within two minutes. Keepalives
// find an idle one, the timeout one that an answer was sent to, and the check one whose statement still runs.
var deadClientDefaults = []managedSetting{
	{name: "tcp_keepalives_idle", value: "15"}, {name: "tcp_keepalives_interval", value: "5"}, {name: "tcp_keepalives_count", value: "4"},
	{name: "tcp_user_timeout", value: "55s"}, {name: "client_connection_check_interval", value: "5s", since: 14},
}

// replayDefaults let replay read more blocks ahead. A promotion waits for replay, which is one process.
var replayDefaults = []managedSetting{
	{name: "recovery_prefetch", value: "try", since: 15}, {name: "maintenance_io_concurrency", value: "64", since: 15},
	{name: decodeBufferSetting, value: "4MB", since: 15},
}

const decodeBufferSetting = "wal_decode_buffer_size"

// durableText renders holdfast.conf: user settings, forced settings, then the tmpfs includes.
func (cf *pgConfig) durableText(ssn cluster.SSN) string {
	own, users := cf.userConfig(), cf.postgresqlConf()
	var b strings.Builder
	b.WriteString("# Written by holdfast: changes here are lost. Use `holdfast config set` or node.yaml.\n")
	for _, name := range slices.Sorted(maps.Keys(own.Settings)) {
		if value := own.Settings[name]; !isForcedValue(name, value, cf.cfg.Reader) {
			fmt.Fprintf(&b, "%s = %s\n", name, quoteValue(value))
		}
	}
	if name := "hot_standby_feedback"; !cf.cfg.Reader && own.Settings[name] == "" && settingIn(users, name) == "" {
		fmt.Fprintf(&b, "%s = on\n", name) // a default: without it, row cleanup cancels queries on standbys
	}
	for _, m := range slices.Concat(deadClientDefaults, replayDefaults) {
		if m.known(cf.major) && own.Settings[m.name] == "" && settingIn(users, m.name) == "" {
			fmt.Fprintf(&b, "%s = %s\n", m.name, quoteValue(m.value))
		}
	}
	wal := "replica"
	if given, ok := own.Settings["wal_level"]; strings.EqualFold(given, "logical") || !ok && settingIn(users, "wal_level") == "logical" {
		wal = "logical"
	}
	fmt.Fprintf(&b, "wal_level = %s\n", wal)
	for _, name := range slices.Sorted(maps.Keys(minimumSettings)) {
		n, _ := strconv.Atoi(own.Settings[name])
		before, _ := strconv.Atoi(settingIn(users, name))
		fmt.Fprintf(&b, "%s = %d\n", name, max(n, before, minimumSettings[name]))
	}
	slotCap := own.SlotCap
	if slotCap <= 0 {
		slotCap = slotCapFor(walDiskSize(cf.env))
	}
	for _, m := range durableSettings(ssnText(cf.cfg.Cluster, ssn), slotCap, cf.cfg.Reader) {
		if m.known(cf.major) {
			fmt.Fprintf(&b, "%s = %s\n", m.name, quoteValue(m.value))
		}
	}
	b.WriteString(archiverText(own.Settings))
	for _, path := range []string{filepath.Join(cf.cfg.RunDir, permitName), cf.listenConfPath()} {
		fmt.Fprintf(&b, "include_if_exists = %s\n", quoteValue(path))
	}
	return b.String()
}

// ssnBlockAll makes every commit wait for a standby that does not exist.
var ssnBlockAll = cluster.SSN{K: 1}

// write brings the configuration files in the data directory up to date. It runs before every
// start and skips unchanged files.
func (cf *pgConfig) write(ssn cluster.SSN) error {
	if err := cf.writeIfChanged(filepath.Join(cf.cfg.DataDir, durableName), cf.durableText(ssn)); err != nil {
		return err
	}
	if err := cf.writeIfChanged(filepath.Join(cf.cfg.DataDir, "pg_hba.conf"), hbaText(accessClosed, nil, true)); err != nil {
		return err
	}
	if err := cf.writeIfChanged(filepath.Join(cf.cfg.DataDir, "pg_ident.conf"), cf.identText()); err != nil {
		return err
	}
	if err := cf.includeLast(); err != nil {
		return err
	}
	return cf.cleanAutoConf()
}

// identText renders pg_ident.conf, which maps system users and certificate names to holdfast's
// roles.
func (cf *pgConfig) identText() string {
	var b strings.Builder
	b.WriteString("# Written by holdfast: changes here are lost.\n")
	for _, u := range []string{"root", cf.user.name} {
		fmt.Fprintf(&b, "%s %q %s\n", identMap, u, roleAgent)
		fmt.Fprintf(&b, "%s %q %s\n", identMap, u, roleRescue)
	}
	for _, role := range []string{roleReplication, roleRewind} {
		for _, peer := range cf.admittedPeers() {
			fmt.Fprintf(&b, "%s %s %s\n", identMap, peer, role)
		}
	}
	return b.String()
}

// repair undoes overrides of managed settings in postgresql.conf and postgresql.auto.conf.
func (cf *pgConfig) repair() error {
	err := cf.includeLast()
	return errors.Join(err, cf.cleanAutoConf())
}

// includeLast keeps the holdfast.conf include at the end of postgresql.conf, where nothing
// overrides it.
func (cf *pgConfig) includeLast() error {
	path := filepath.Join(cf.cfg.DataDir, "postgresql.conf")
	have, err := cf.readAsPostgres(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text := withIncludeLast(string(have))
	if err == nil && text == string(have) {
		return nil
	}
	return cf.writeDurable(path, []byte(text))
}

// cleanAutoConf removes managed settings from postgresql.auto.conf, which overrides every
// other file.
func (cf *pgConfig) cleanAutoConf() error {
	path := filepath.Join(cf.cfg.DataDir, "postgresql.auto.conf")
	have, err := cf.readAsPostgres(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	text, gone := withoutSettings(string(have), cf.conflicts)
	if len(gone) == 0 {
		return nil
	}
	cf.log.Warn("removed managed settings from postgresql.auto.conf", "settings", strings.Join(gone, ", "))
	return cf.writeDurable(path, []byte(text))
}

// conflicts reports whether a setting would override a value that holdfast manages.
func (cf *pgConfig) conflicts(name, value string) bool {
	if _, command := commandLineSettings[name]; command {
		return true
	}
	if least, ok := minimumSettings[name]; ok {
		n, err := strconv.Atoi(value)
		given, _ := strconv.Atoi(cf.userConfig().Settings[name])
		return err != nil || n < max(least, given)
	}
	if name == "wal_level" {
		return value != "logical"
	}
	return slices.ContainsFunc(durableSettings("", 0, cf.cfg.Reader), func(m managedSetting) bool { return m.name == name })
}

// postgresqlConf returns the text of postgresql.conf, without its includes.
func (cf *pgConfig) postgresqlConf() string {
	text, _ := cf.readAsPostgres(filepath.Join(cf.cfg.DataDir, "postgresql.conf"))
	return string(text)
}

func (cf *pgConfig) durableSSN() cluster.SSN {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	return cf.durSSN
}

func (cf *pgConfig) setDurableSSN(ssn cluster.SSN) {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	cf.durSSN = ssn
}

func (cf *pgConfig) setUserConfig(own Own) {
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

func (o Own) replayLimit() time.Duration { return cmp.Or(o.MaxReplayDelay, 30*time.Second) }

// walDiskSize returns the size of the file system that has or will have pg_wal, or 0.
func walDiskSize(en *env) int64 {
	for path := filepath.Join(en.cfg.DataDir, "pg_wal"); ; path = filepath.Dir(path) {
		if _, size, err := diskSpace(path); err == nil || path == filepath.Dir(path) {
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

// maxQueryDelay is max_standby_streaming_delay, at Postgres's default.
const maxQueryDelay = 30 * time.Second

// agentSettings needs a superuser, so a role that is none fails to log in. A locked catalog must
// not look like a hung disk.
func agentSettings(major int) pgsession.Settings {
	return pgsession.Superuser(major).With("application_name", agentApplication, "lock_timeout", "250ms")
}

// confFileSettings returns the settings in postgresql.conf and its includes, except those that
// holdfast replaces with values of its own.
func (cf *pgConfig) confFileSettings() map[string]string {
	c := newConfFiles(cf.env, cf)
	_ = cf.user.as(func() error { // what cannot be read is not listed
		c.read(filepath.Join(cf.cfg.DataDir, "postgresql.conf"))
		return nil
	})
	own, durable := cf.userConfig().Settings, cf.durableText(ssnBlockAll)
	maps.DeleteFunc(c.values, func(name, value string) bool {
		_, managed := managedProblem(name)
		_, configured := own[name]
		written := settingIn(durable, name)
		return managed || !configured && written != "" && written != value
	})
	return c.values
}
