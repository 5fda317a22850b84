package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Adopt takes over an existing, stopped data directory and keeps its unmanaged settings.
func (dd *Directory) Adopt(ctx context.Context) (cluster.Incarnation, error) {
	dir := dd.DataDir
	if err := dd.CheckAdopt(ctx, dir); err != nil {
		return 0, err
	}
	if have, err := ReadIncarnation(filepath.Join(dir, IncarnationName)); err != nil {
		return 0, err
	} else if have != 0 && have != dd.CurrentIncarnation() {
		return 0, fmt.Errorf("%s belongs to another node or cluster: to start a new cluster from it, remove its %s", dir, IncarnationName)
	}
	if err := dd.preserveSettings(ctx); err != nil {
		return 0, err
	}
	for _, name := range []string{"pg_hba.conf", "pg_ident.conf"} { // holdfast replaces these
		text, err := dd.ReadAsPostgres(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if strings.HasPrefix(string(text), pgconf.WrittenHeader) && fileops.Exists(filepath.Join(dir, name+backupSuffix)) {
			continue // an earlier attempt has saved and replaced it
		}
		if err == nil {
			err = dd.WriteIfChanged(filepath.Join(dir, name+backupSuffix), string(text))
		}
		if err != nil {
			return 0, fmt.Errorf("back up %s: %w", name, err)
		}
	}
	if err := dd.WriteDurable(filepath.Join(dd.StateDir, adoptedName), nil); err != nil {
		return 0, err
	}
	n, err := dd.manage(ctx)
	if err != nil {
		return 0, fmt.Errorf("adopt %s: %w", dir, err)
	}
	return n, nil
}

// backupSuffix marks the originals of files that adoption replaces.
const backupSuffix = ".before-holdfast"

// pathSettings locate a server's files. Stale or cloned values would make tools such as
// pg_rewind work on another directory.
var pathSettings = []string{"data_directory", "hba_file", "ident_file", "external_pid_file", "stats_temp_directory"}

// withoutPathSettings comments out pathSettings in conf.
func withoutPathSettings(conf string) string {
	var b strings.Builder
	for line := range strings.Lines(conf) {
		if name, _ := pgconf.ParseSetting(line); slices.Contains(pathSettings, name) {
			b.WriteString("# holdfast knows: ")
		}
		b.WriteString(line)
	}
	return b.String()
}

// preserveSettings copies the effective pgconf.MinimumSettings, wal_level and wal_sync_method into
// postgresql.conf, which clones inherit, and disables pathSettings. With too few slots or too
// low a wal_level the server would not start.
func (dd *Directory) preserveSettings(ctx context.Context) error {
	path := filepath.Join(dd.DataDir, "postgresql.conf")
	have, err := dd.ReadAsPostgres(path)
	if err != nil {
		return err
	}
	text := strings.TrimRight(withoutPathSettings(string(have)), "\n") + "\n"
	for _, name := range append(slices.Sorted(maps.Keys(pgconf.MinimumSettings)), "wal_level", "wal_sync_method") {
		value, err := dd.EffectiveSetting(ctx, name)
		if err != nil {
			return err
		}
		n, _ := strconv.Atoi(value)
		theirs := n > pgconf.MinimumSettings[name] || value == "logical" || name == "wal_sync_method" && value != "fdatasync"
		if theirs && pgconf.SettingIn(dd.config.PostgresqlConf(), name) != value {
			text += fmt.Sprintf("%s = %s # as it was when holdfast took this directory over\n", name, value)
		}
	}
	return dd.WriteIfChanged(path, text)
}

// CheckAdopt refuses what cannot be adopted, before anything is touched.
func (dd *Directory) CheckAdopt(ctx context.Context, dir string) error {
	if !fileops.Exists(filepath.Join(dir, "PG_VERSION")) {
		return fmt.Errorf("%s is not a Postgres data directory", dir)
	}
	if err := CheckMajor(dir, dd.BinDir, dd.Major); err != nil {
		return err
	}
	if all := proc.InDataDir(dir); slices.ContainsFunc(all, proc.Process.IsPostmaster) {
		pid := all[slices.IndexFunc(all, proc.Process.IsPostmaster)].PID
		return fmt.Errorf("a server is running on %s (pid %d): stop it and disable its service (systemctl disable --now postgresql) before adopting", dir, pid)
	}
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	if uid := fileops.Owner(info); uid != dd.User.UID {
		return NotOwned(dir, info, dd.User)
	}
	if at := distributionConf(dir); at != "" {
		return fmt.Errorf("%s has %s as its data_directory, so pg_ctlcluster or postgresql@.service could start it outside the cluster. "+
			"Copy postgresql.conf and conf.d into %s, put the pg_hba.conf rules in postgres.hba, move %s away, and run systemctl mask postgresql", at, dir, dir, filepath.Dir(at))
	}
	if !fileops.Exists(filepath.Join(dir, "postgresql.conf")) {
		return fmt.Errorf("%s has no postgresql.conf, so its settings (on Debian in /etc/postgresql) would be lost: copy postgresql.conf and its includes there "+
			"or create an empty file, put the pg_hba.conf rules in postgres.hba, and run systemctl mask postgresql", dir)
	}
	if fileops.Exists(filepath.Join(dir, "holdfast-restore")) {
		return fmt.Errorf("a restore into %s has not finished: continue it with `holdfast restore --delta`", dir)
	}
	for _, name := range []string{"standby.signal", "recovery.signal", "backup_label"} {
		if fileops.Exists(filepath.Join(dir, name)) {
			return fmt.Errorf("%s is a standby or an unrecovered backup (%s exists): adopt the primary's directory; the other nodes clone it", dir, name)
		}
	}
	if err := diskspace.CheckFree(dir); err != nil {
		return err
	}
	if err := dd.CheckLayout(); err != nil {
		return err
	}
	if f := dd.ScanData(true); f.Linked {
		return errors.New(f.Text)
	}
	data, err := dd.ControlData(ctx)
	if err != nil {
		return err
	}
	if state := data["Database cluster state"]; state != "shut down" {
		return fmt.Errorf("%s was not shut down cleanly (%q): start and stop Postgres once before adopting", dir, state)
	}
	if mode, err := dd.EffectiveSetting(ctx, "archive_mode"); err != nil {
		return err
	} else if mode != "off" && !pgconf.HasArchiver(dd.config.NodeConfig().Settings) {
		return fmt.Errorf("%s archives WAL (archive_mode = %s), but node.yaml does not, so existing backups would receive no more WAL. "+
			"Put its archive_command in postgres.settings on every node, or set archive_mode = off in its configuration", dir, mode)
	}
	return nil
}

// distributionConf returns the Debian configuration file whose data directory is dir, or "".
func distributionConf(dir string) string {
	found, _ := filepath.Glob(DistributionConfs)
	want, err := os.Stat(dir)
	for _, path := range found {
		text, _ := os.ReadFile(path)
		if have, err2 := os.Stat(pgconf.SettingIn(string(text), "data_directory")); err == nil && err2 == nil && os.SameFile(want, have) {
			return path
		}
	}
	return ""
}

// NotOwned returns the error for a directory that does not belong to the Postgres user.
func NotOwned(dir string, info os.FileInfo, u pgenv.User) error {
	return fmt.Errorf("%s is owned by user %d, but Postgres runs as %s: change postgres.user or run chown -R %s %s", dir, fileops.Owner(info), u.Name, u.Name, dir)
}

// CheckMajor refuses a data directory of another major version.
func CheckMajor(dir, bin string, major int) error {
	version, err := os.ReadFile(filepath.Join(dir, "PG_VERSION"))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	v := strings.TrimSpace(string(version))
	if v == strconv.Itoa(major) {
		return nil
	}
	advice := "point postgres.bin to version " + v
	if created, err := strconv.Atoi(v); err == nil && len(postgres.BinDirs(created)) == 0 {
		advice += ". If that is not installed, " + postgres.InstallAdvice(created)
	}
	return fmt.Errorf("%s was created by PostgreSQL %s, but %s contains version %d: %s", dir, v, bin, major, advice)
}

// DistributionConfs is where Debian's clusters have their settings. Tests change it.
var DistributionConfs = "/etc/postgresql/*/*/postgresql.conf"
