// Package reconfig tries and applies changed settings, rules and certificates, and reports what waits for a
// restart.
package reconfig

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/access"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Manager compares the running server with its configuration and the installed binary.
type Manager struct {
	*pgenv.Env
	config     *pgconf.Config
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions
	access     *access.Access
	certs      *certs.CA
	data       *datadir.Directory
	work       *worker.Queue

	mu        sync.Mutex
	last      api.SettingsStatus
	lastOf    *postmaster.Server
	binary    os.FileInfo
	installed string // version of binary
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, ca *certs.CA, data *datadir.Directory, pm *postmaster.Postmaster,
	ss *session.Sessions, clients *access.Access, work *worker.Queue) *Manager {
	return &Manager{Env: en, config: config, certs: ca, data: data, postmaster: pm, sessions: ss,
		access: clients, work: work}
}

const settingsInterval = 10 * time.Second

// WatchSettings notices changes made outside holdfast, such as a package upgrade. It looks sooner at
// first, because the agent may have started with other settings.
func (sr *Manager) WatchSettings(ctx context.Context) {
	for pause := time.Second; pulse.Sleep(ctx, pause); pause = min(2*pause, settingsInterval) {
		if _, unsaved := sr.config.Shared.Get(); unsaved {
			sr.work.Add(worker.Task{Files: sr.saveClusterSettings})
		}
		sr.report(ctx)
	}
}

// SettingsStatus returns the last result for the running server. It does not block.
func (sr *Manager) SettingsStatus() api.SettingsStatus {
	s := sr.postmaster.Current()
	sr.mu.Lock()
	defer sr.mu.Unlock()
	if s != sr.lastOf {
		return api.SettingsStatus{}
	}
	return sr.last
}

// ReportSettings waits until the cluster-wide settings have reached revision, then queries Postgres.
func (sr *Manager) ReportSettings(ctx context.Context, revision uint64) (api.SettingsReport, error) {
	limited, cancel := context.WithTimeout(ctx, 2*session.QueryTimeout)
	defer cancel()
	err := wait.Until(limited, 20*time.Millisecond, func() bool {
		s, unsaved := sr.config.Shared.Get()
		return revision == 0 || s.Revision >= revision && !unsaved
	})
	r := sr.report(ctx)
	r.ConfFile = sr.config.ConfFileSettings()
	return r, err
}

// settingsSQL ignores pending_restart for a setting that was added and removed again, since
// Postgres never clears the flag then.
const settingsSQL = `WITH f AS MATERIALIZED (SELECT DISTINCT ON (lower(name)) lower(name) AS name, setting
		FROM pg_file_settings WHERE name IS NOT NULL ORDER BY lower(name), seqno DESC)
	SELECT s.name, s.setting, coalesce(f.setting, s.boot_val, ''), coalesce(s.boot_val, ''),
		pending_restart AND (f.name IS NOT NULL OR source = 'configuration file'), pg_is_in_recovery(), pg_postmaster_start_time()
	FROM pg_settings s LEFT JOIN f USING (name)
	WHERE pending_restart OR s.name LIKE 'max%' OR s.name IN ('server_version', 'wal_sync_method') ORDER BY 1`

type settingRow struct {
	Name, Running, Configured, BuiltIn string
	Pending, Standby                   bool
	Started                            time.Time
}

func (sr *Manager) report(ctx context.Context) api.SettingsReport {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	s, r := sr.postmaster.Current(), sr.fromFiles()
	replaced := sr.checkProgram(s) // before the login, which a mix of two releases can fail
	var all []settingRow
	err := sr.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		rows, err := c.Query(ctx, settingsSQL)
		if err == nil {
			all, err = pgx.CollectRows(rows, pgx.RowToStructByPos[settingRow])
		}
		return err
	})
	if err != nil {
		sr.Log.Debug("cannot check for a pending restart", "error", err)
		return r
	}
	for _, row := range all {
		switch {
		case row.Name == "server_version":
			r.Started = row.Started
			r.PostgresVersion, _, _ = strings.Cut(row.Running, " ")
		case row.Name == "wal_sync_method":
			row.Pending = !strings.EqualFold(row.Running, sr.config.WALSyncMethod())
		case slices.Contains(pgconf.DefaultsReadAtStart, row.Name): // an agent's upgrade brings its default, which is worth no restart
			row.Pending = row.Pending && (sr.config.Chosen(row.Name) || r.AlterSystem[row.Name] != "" || row.Running != row.BuiltIn)
		case slices.Contains(wal.LimitNames[:], row.Name):
			change := sr.limitChange(row)
			row.Pending = change != 0
			if change < 0 {
				r.Lowering = append(r.Lowering, row.Name)
			}
		}
		if _, forced := pgconf.CommandLineSettings[row.Name]; row.Pending && !forced {
			r.PendingRestart = append(r.PendingRestart, row.Name)
		}
	}
	running := r.PostgresVersion
	if major, _, found := strings.Cut(running, "rc"); found && !strings.Contains(major, ".") { // a release candidate counts as minor release 0
		running = major + ".0"
	}
	if v := sr.installedVersion(ctx); replaced || !strings.HasPrefix(running+"-", v+"-") { // vendors add suffixes
		r.PendingVersion = v
	}
	sr.mu.Lock()
	defer sr.mu.Unlock()
	sr.last, sr.lastOf = r.SettingsStatus, s
	return r
}

// checkProgram reports whether another file has taken the place of the program that s runs, and
// sets the alarm. s may be nil. A program that is missing has another alarm.
func (sr *Manager) checkProgram(s *postmaster.Server) (replaced bool) {
	text := ""
	if sr.isReplaced(s) {
		text = filepath.Join(sr.BinDir, "postgres") + " was replaced under the running server, whose new sessions may load libraries of another release: run `holdfast restart --rolling`"
	}
	sr.Alarms.Set(alarm.ServerReplaced, text)
	return text != ""
}

// ServerReplaced reports whether another file has taken the place of the running server's program.
func (sr *Manager) ServerReplaced() bool { return sr.isReplaced(sr.postmaster.Current()) }

func (sr *Manager) isReplaced(s *postmaster.Server) bool {
	if s == nil {
		return false
	}
	running, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", s.PID)) // empty if it has ended
	return strings.HasSuffix(running, " (deleted)") && fileExists(filepath.Join(sr.BinDir, "postgres"))
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func (sr *Manager) fromFiles() api.SettingsReport {
	own := sr.config.NodeConfig()
	r := api.SettingsReport{Settings: own.Settings, HBA: own.HBA, AlterSystem: map[string]string{}}
	auto, _ := sr.ReadAsPostgres(filepath.Join(sr.DataDir, "postgresql.auto.conf")) // optional
	for line := range strings.Lines(string(auto)) {
		if name, value := pgconf.ParseSetting(line); name != "" {
			r.AlterSystem[name] = value
		}
	}
	shared, _ := sr.config.Shared.Get()
	for name, value := range shared.Values {
		if other, ok := r.AlterSystem[name]; ok && other != value {
			r.Overridden = append(r.Overridden, name)
		}
	}
	slices.Sort(r.Overridden)
	return r
}

// limitChange returns by how much a restart would change a limit. A standby never starts
// below its primary's value.
func (sr *Manager) limitChange(row settingRow) int64 {
	running, _ := strconv.ParseInt(row.Running, 10, 64)
	next, err := strconv.ParseInt(strings.TrimSpace(row.Configured), 0, 64)
	if err != nil {
		return 0
	}
	if row.Standby && next < running {
		primary, _ := wal.ReadLimits(sr.DataDir)
		next = max(next, int64(primary[slices.Index(wal.LimitNames[:], row.Name)]))
	}
	return next - running
}

// installedVersion returns the version of the postgres binary, or "" if it is unknown.
func (sr *Manager) installedVersion(ctx context.Context) string {
	info, err := os.Stat(filepath.Join(sr.BinDir, "postgres"))
	if err != nil {
		return ""
	}
	sr.mu.Lock()
	known, version := sr.binary, sr.installed
	sr.mu.Unlock()
	if os.SameFile(known, info) && known.ModTime().Equal(info.ModTime()) {
		return version
	}
	major, minor, err := sr.Version(ctx)
	if err != nil {
		return ""
	}
	sr.mu.Lock()
	defer sr.mu.Unlock()
	sr.binary, sr.installed = info, strconv.Itoa(major)+"."+strconv.Itoa(minor)
	return sr.installed
}
