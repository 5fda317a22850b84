package startcheck

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Refusal is a problem that prevents the node from running on this host. Key is the
// configuration key concerned.
type Refusal struct {
	Key string
	Err error
}

// Host checks the server version, settings, pg_hba rules, port, data directory and disk
// space. It changes nothing.
func Host(ctx context.Context, cfg pgenv.Config, own pgconf.Own) []Refusal {
	var out []Refusal
	refuse := func(key string, err error) {
		if err != nil {
			out = append(out, Refusal{key, err})
		}
	}
	u, err := pgenv.LookupUser(cfg.OSUser)
	refuse("postgres.user", err)
	for _, p := range pgconf.CheckSettings(own.Settings, cfg.Reader) {
		refuse("postgres.settings."+p.Name, fmt.Errorf("%s. %s", p.Why, p.Fix))
	}
	for n, rule := range own.HBA {
		for _, p := range pgconf.CheckHBA([]string{rule}) {
			refuse("postgres.hba["+strconv.Itoa(n)+"]", fmt.Errorf("%s. %s", p.Why, p.Fix))
		}
	}
	if real, err := filepath.EvalSymlinks(cfg.DataDir); err == nil {
		cfg.DataDir = real
	}
	en := pgenv.New(ctx, cfg, u, nil)
	data := datadir.New(en, pgconf.New(en, own))
	major, minor, err := en.Version(ctx)
	if err != nil {
		refuse("postgres.bin", err)
		return out
	}
	refuse("postgres.bin", pgconf.CheckVersion(major, minor))
	if !data.HasOtherMajor() {
		refuse("postgres.data", datadir.CheckMajor(cfg.DataDir, cfg.BinDir, major))
	}
	if !fileops.Exists(filepath.Join(cfg.DataDir, "PG_VERSION")) && !staging.HasLeftovers(cfg.DataDir) { // leftovers of a clone are removed first
		refuse("postgres.data", diskspace.CheckFree(cfg.DataDir))
	}
	refuse("postgres.data", checkPath(en))
	refuse("postgres.data", checkMount(cfg.DataDir))
	rejected, _ := RejectedSettings(ctx, en, own.Settings) // otherwise Postgres validates them at startup
	for _, r := range rejected {
		refuse("postgres.settings."+r.Name, fmt.Errorf("rejected by PostgreSQL: %s", r.Reason))
	}
	if !slices.ContainsFunc(proc.InDataDir(cfg.DataDir), proc.Process.IsPostmaster) { // otherwise that server may hold the port
		refuse("members", checkPort(ctx, cfg.Address, cfg.Port))
	}
	return out
}

// checkMount refuses a mount point as a new data directory, because a clone could not be
// renamed into its place.
func checkMount(dir string) error {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_TYPE, &st)
	if err != nil || st.Attributes_mask&st.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 || fileops.Exists(filepath.Join(dir, datadir.IncarnationName)) {
		return nil //nolint:nilerr // it will be created
	}
	return fmt.Errorf("%s is a mount point: use a subdirectory such as %s", dir, filepath.Join(dir, "data"))
}

// checkPath refuses a data directory that Postgres's user could not use.
func checkPath(en *pgenv.Env) error {
	if !en.User.Switches {
		return nil
	}
	if info, err := os.Stat(en.DataDir); err == nil && fileops.Owner(info) != en.User.UID && fileops.Exists(filepath.Join(en.DataDir, "PG_VERSION")) {
		return datadir.NotOwned(en.DataDir, info, en.User)
	}
	for dir := filepath.Dir(en.DataDir); dir != "/"; dir = filepath.Dir(dir) {
		var st syscall.Stat_t
		if err := syscall.Stat(dir, &st); err != nil {
			continue // it will be created
		}
		may := st.Mode & 0o001
		switch {
		case st.Uid == en.User.UID:
			may = st.Mode & 0o100
		case st.Gid == en.User.GID || slices.Contains(en.User.Groups, st.Gid):
			may = st.Mode & 0o010
		}
		if may == 0 {
			return fmt.Errorf("user %s cannot traverse %s to reach the data directory: run chmod a+x %s or change postgres.data", en.User.Name, dir, dir)
		}
	}
	return nil
}

// RejectedSettings returns the settings that the postgres binary cannot parse.
func RejectedSettings(ctx context.Context, en *pgenv.Env, settings map[string]string) ([]postgres.RejectedSetting, error) {
	if len(settings) == 0 {
		return nil, nil
	}
	check, err := postgres.CheckSettings(ctx, en.BinDir, en.User.Name, settings)
	return check.Rejected, err
}

// checkPort refuses an address or a port that Postgres could not use.
func checkPort(ctx context.Context, address string, port int) error {
	addr := net.JoinHostPort(address, strconv.Itoa(port))
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", addr)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("%s is in use by another program: stop it (find it with ss -ltnp; for the distribution's Postgres run systemctl disable --now postgresql) or choose another port", addr)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return fmt.Errorf("%s is not an address of this host: choose one from ip addr and update members on every node", address)
	case err != nil:
		return fmt.Errorf("listen on %s: %w", addr, err)
	}
	return l.Close()
}

// Directory refuses a data directory that this node did not create. With mayAdopt it
// accepts an unmanaged one that can be adopted. It changes nothing.
func Directory(ctx context.Context, cfg pgenv.Config, own pgconf.Own, mayAdopt bool) error {
	mine, err := datadir.ReadIncarnation(filepath.Join(cfg.StateDir, "incarnation"))
	if err != nil {
		return err
	}
	if mine != 0 {
		return checkSystemIdentifier(cfg)
	}
	dir := cfg.DataDir
	if fileops.Exists(filepath.Join(dir, datadir.InitdbDir)) {
		return nil // New discards it
	}
	if !fileops.Exists(filepath.Join(dir, "PG_VERSION")) {
		if entries, err := os.ReadDir(dir); err == nil && len(entries) > 0 {
			return fmt.Errorf("%s is not empty (%s) and is not a data directory: empty it or change postgres.data", dir, entries[0].Name())
		}
		return nil
	}
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		cfg.DataDir = real // as /proc names it
	}
	en := pgenv.New(ctx, cfg, pgenv.User{}, nil)
	if en.User, err = pgenv.LookupUser(cfg.OSUser); err != nil {
		return err
	}
	made, err := datadir.ReadIncarnation(filepath.Join(dir, datadir.IncarnationName))
	if err != nil {
		return err
	}
	if next, err := datadir.ReadIncarnation(filepath.Join(cfg.StateDir, datadir.PendingIncarnationName)); err != nil || next != 0 && next == made {
		return err // New finishes the installation
	}
	if made == 0 && mayAdopt {
		if en.Major, en.Minor, err = en.Version(ctx); err != nil {
			return err
		}
		return datadir.New(en, pgconf.New(en, own)).CheckAdopt(ctx, cfg.DataDir)
	}
	id, err := en.SystemIdentifier(ctx)
	if err != nil {
		return err
	}
	return fmt.Errorf("%s (system identifier %s) was not created by this node: check that `state` is the right path, and is mounted. "+
		"If the state directory was lost and this data may be the only copy, see docs/cluster/disaster-recovery.md. Otherwise move it away or change postgres.data, and the node will clone the primary", dir, id)
}

// checkSystemIdentifier refuses a data directory of another cluster. One of the same cluster
// passes in any state, since a rebuild may have been interrupted.
func checkSystemIdentifier(cfg pgenv.Config) error {
	b, err := os.ReadFile(filepath.Join(cfg.StateDir, datadir.SystemName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if next, _ := datadir.ReadIncarnation(filepath.Join(cfg.StateDir, datadir.PendingIncarnationName)); next != 0 && next == datadir.IncarnationIn(cfg.DataDir) {
		return nil // New finishes the installation, which changes the identifier after an upgrade
	}
	ctl, err := wal.ReadControl(cfg.DataDir)
	if want := strings.TrimSpace(string(b)); err == nil && strconv.FormatUint(ctl.System, 10) != want {
		return fmt.Errorf("%s belongs to another cluster (system identifier %d, expected %s): correct postgres.data, or move the directory away to clone the primary",
			cfg.DataDir, ctl.System, want)
	}
	return nil
}
