package pgconf

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/hostmemory"
)

// deadClientDefaults free the locks of a client whose host has died, within two minutes. Keepalives
// find an idle one, and the timeout one that an answer was sent to. client_connection_check_interval
// stays off: it would end a running statement, and leave the index of CREATE INDEX CONCURRENTLY invalid.
var deadClientDefaults = []managedSetting{
	{name: "tcp_keepalives_idle", value: "15"}, {name: "tcp_keepalives_interval", value: "5"}, {name: "tcp_keepalives_count", value: "4"},
	{name: "tcp_user_timeout", value: "55s"},
}

// replayDefaults let replay read more blocks ahead. A promotion waits for replay, which is one process.
var replayDefaults = []managedSetting{
	{name: "recovery_prefetch", value: "try", since: 15}, {name: "maintenance_io_concurrency", value: "64", since: 15},
	{name: decodeBufferSetting, value: "4MB", since: 15},
}

// insightDefaults feed the log and the history. log_lock_waits, log_temp_files and
// log_min_duration_statement stay off, because their lines quote statements with their literals.
var insightDefaults = []managedSetting{
	{name: "log_line_prefix", value: "%m [%p] %q%u@%d "}, {name: "log_checkpoints", value: "on"}, {name: "log_autovacuum_min_duration", value: "1min"},
	{name: "track_io_timing", value: "on"}, {name: "track_wal_io_timing", value: "on", since: 14}, {name: querySizeSetting, value: "4096"},
	{name: "pg_stat_statements.track_utility", value: "off"}, // their texts keep literals, such as passwords
}

const (
	decodeBufferSetting = "wal_decode_buffer_size"
	querySizeSetting    = "track_activity_query_size"
	preloadSetting      = "shared_preload_libraries"
	statementsLibrary   = "pg_stat_statements"
)

// DefaultsReadAtStart are the defaults that only a start of Postgres applies.
var DefaultsReadAtStart = []string{decodeBufferSetting, querySizeSetting, preloadSetting}

// host has what the sized defaults depend on. A size in bytes is 0 if it is unknown.
type host struct {
	memory, walDisk int64
	cpus            int
	hasStatements   bool // the library pg_stat_statements is installed
}

// defaults returns the settings that suit this host only.
func (h host) defaults() []managedSetting {
	const gb = 1 << 30
	// A checkpoint makes the next change of each page log the whole page, so WAL should not force
	// them. A crashed server replays up to this much.
	walGB := max(min(h.walDisk/20, h.memory/2+gb/2, 8*gb)/gb, 1)
	all := []managedSetting{
		{name: "max_wal_size", value: fmt.Sprintf("%dGB", walGB)},
		{name: "autovacuum_vacuum_cost_limit", value: strconv.Itoa(min(max(200*h.cpus, 400), 2000))},
	}
	if h.hasStatements {
		all = append(all, managedSetting{name: preloadSetting, value: statementsLibrary})
	}
	return all
}

var hostMemory = sync.OnceValue(func() int64 { return hostmemory.Read(os.DirFS("/"), 0, 0).Limit })

// defaultsText renders the defaults of the settings that the user has not chosen.
func (cf *Config) defaultsText(own Own) string {
	chosen := cf.chosenInFiles()
	maps.Copy(chosen, own.Settings)
	hasStatements, _ := cf.FindLibrary(statementsLibrary, chosen["dynamic_library_path"])
	general := slices.Concat(deadClientDefaults, replayDefaults, insightDefaults)
	if !cf.Reader { // without it, row cleanup cancels queries on standbys
		general = append(general, managedSetting{name: "hot_standby_feedback", value: "on"})
	}
	var b strings.Builder
	write := func(settings []managedSetting, comment string) {
		for _, m := range settings {
			if _, isChosen := chosen[m.name]; m.known(cf.Major) && !isChosen {
				fmt.Fprintf(&b, "%s = %s%s\n", m.name, QuoteValue(m.value), comment)
			}
		}
	}
	write(general, "")
	write(host{hostMemory(), walDiskSize(cf.Env), runtime.NumCPU(), hasStatements}.defaults(), postgres.HostDefaultComment)
	return b.String()
}

// Chosen reports whether the user has set name anywhere but with ALTER SYSTEM.
func (cf *Config) Chosen(name string) bool {
	_, inFiles := cf.chosenInFiles()[name]
	_, configured := cf.UserConfig().Settings[name]
	return inFiles || configured
}

// chosenInFiles is userFiles without the line that initdb writes for max_wal_size.
func (cf *Config) chosenInFiles() map[string]string {
	c := cf.userFiles()
	const name, initdbValue = "max_wal_size", "1GB"
	assignments := 0
	for line := range strings.Lines(c.Merged.String()) {
		if assigned, _ := ParseSetting(line); assigned == name {
			assignments++
		}
	}
	if assignments == 1 && SettingIn(cf.PostgresqlConf(), name) == initdbValue {
		delete(c.Values, name)
	}
	return c.Values
}

// userFiles reads postgresql.conf and its includes, without holdfast.conf.
func (cf *Config) userFiles() *Parsed {
	c := newConfFiles(cf.Env, cf)
	_ = cf.User.As(func() error { // what cannot be read is not listed
		c.read(filepath.Join(cf.DataDir, "postgresql.conf"))
		return nil
	})
	return c
}
