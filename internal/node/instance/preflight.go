package instance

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

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Refusal is a problem that prevents the node from running on this host. Key is the
// configuration key concerned.
type Refusal struct {
	Key string
	Err error
}

// checkHost checks the server version, settings, pg_hba rules, port, data directory and disk
// space. It changes nothing.
func checkHost(ctx context.Context, cfg envConfig, own Own) []Refusal {
	var out []Refusal
	refuse := func(key string, err error) {
		if err != nil {
			out = append(out, Refusal{key, err})
		}
	}
	u, err := lookupUser(cfg.OSUser)
	refuse("postgres.user", err)
	for _, p := range CheckSettings(own.Settings, cfg.Reader) {
		refuse("postgres.settings."+p.Name, fmt.Errorf("%s. %s", p.Why, p.Fix))
	}
	for n, rule := range own.HBA {
		for _, p := range CheckHBA([]string{rule}) {
			refuse("postgres.hba["+strconv.Itoa(n)+"]", fmt.Errorf("%s. %s", p.Why, p.Fix))
		}
	}
	if real, err := filepath.EvalSymlinks(cfg.DataDir); err == nil {
		cfg.DataDir = real
	}
	en := newEnv(ctx, cfg, u, nil)
	config := newPGConfig(en, own)
	data := newDataDirectory(en, config)
	major, minor, err := en.version(ctx)
	if err != nil {
		refuse("postgres.bin", err)
		return out
	}
	refuse("postgres.bin", CheckVersion(major, minor))
	if !data.hasOtherMajor() {
		refuse("postgres.data", checkMajor(cfg.DataDir, cfg.BinDir, major))
	}
	if !exists(filepath.Join(cfg.DataDir, "PG_VERSION")) && !newStagingArea(en, config, data).hasLeftovers() { // leftovers of a clone are removed first
		refuse("postgres.data", checkFreeSpace(cfg.DataDir))
	}
	refuse("postgres.data", checkPath(en))
	refuse("postgres.data", checkMount(cfg.DataDir))
	rejected, _ := rejectedSettings(ctx, en, own.Settings) // otherwise Postgres validates them at startup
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
	if err != nil || st.Attributes_mask&st.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 || exists(filepath.Join(dir, incarnationName)) {
		return nil //nolint:nilerr // it will be created
	}
	return fmt.Errorf("%s is a mount point: use a subdirectory such as %s", dir, filepath.Join(dir, "data"))
}

// checkPath refuses a data directory that Postgres's user could not use.
func checkPath(en *env) error {
	if !en.user.switches {
		return nil
	}
	if info, err := os.Stat(en.cfg.DataDir); err == nil && owner(info) != en.user.uid && exists(filepath.Join(en.cfg.DataDir, "PG_VERSION")) {
		return notOwned(en.cfg.DataDir, info, en.user)
	}
	for dir := filepath.Dir(en.cfg.DataDir); dir != "/"; dir = filepath.Dir(dir) {
		var st syscall.Stat_t
		if err := syscall.Stat(dir, &st); err != nil {
			continue // it will be created
		}
		may := st.Mode & 0o001
		switch {
		case st.Uid == en.user.uid:
			may = st.Mode & 0o100
		case st.Gid == en.user.gid || slices.Contains(en.user.groups, st.Gid):
			may = st.Mode & 0o010
		}
		if may == 0 {
			return fmt.Errorf("user %s cannot traverse %s to reach the data directory: run chmod a+x %s or change postgres.data", en.user.name, dir, dir)
		}
	}
	return nil
}

// rejectedSettings returns the settings that the postgres binary cannot parse.
func rejectedSettings(ctx context.Context, en *env, settings map[string]string) ([]postgres.RejectedSetting, error) {
	if len(settings) == 0 {
		return nil, nil
	}
	check, err := postgres.CheckSettings(ctx, en.cfg.BinDir, en.user.name, settings)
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

// checkDirectory refuses a data directory that this node did not create. With mayAdopt it
// accepts an unmanaged one that can be adopted. It changes nothing.
func checkDirectory(ctx context.Context, cfg envConfig, own Own, mayAdopt bool) error {
	mine, err := readIncarnation(filepath.Join(cfg.StateDir, "incarnation"))
	if err != nil {
		return err
	}
	if mine != 0 {
		return checkSystemIdentifier(cfg)
	}
	dir := cfg.DataDir
	if exists(filepath.Join(dir, initdbDir)) {
		return nil // New discards it
	}
	if !exists(filepath.Join(dir, "PG_VERSION")) {
		if entries, err := os.ReadDir(dir); err == nil && len(entries) > 0 {
			return fmt.Errorf("%s is not empty (%s) and is not a data directory: empty it or change postgres.data", dir, entries[0].Name())
		}
		return nil
	}
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		cfg.DataDir = real // as /proc names it
	}
	en := newEnv(ctx, cfg, osUser{}, nil)
	if en.user, err = lookupUser(cfg.OSUser); err != nil {
		return err
	}
	made, err := readIncarnation(filepath.Join(dir, incarnationName))
	if err != nil {
		return err
	}
	if next, err := readIncarnation(filepath.Join(cfg.StateDir, pendingIncarnationName)); err != nil || next != 0 && next == made {
		return err // New finishes the installation
	}
	if made == 0 && mayAdopt {
		if en.major, en.minor, err = en.version(ctx); err != nil {
			return err
		}
		return newDataDirectory(en, newPGConfig(en, own)).checkAdopt(ctx, cfg.DataDir)
	}
	id, err := en.systemIdentifier(ctx)
	if err != nil {
		return err
	}
	return fmt.Errorf("%s (system identifier %s) was not created by this node: move it away or change postgres.data, and the node will clone the primary. "+
		"If the state directory was lost and this may be the only copy, see docs/cluster/disaster-recovery.md", dir, id)
}

// checkSystemIdentifier refuses a data directory of another cluster. One of the same cluster
// passes in any state, since a rebuild may have been interrupted.
func checkSystemIdentifier(cfg envConfig) error {
	b, err := os.ReadFile(filepath.Join(cfg.StateDir, systemName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if next, _ := readIncarnation(filepath.Join(cfg.StateDir, pendingIncarnationName)); next != 0 && next == directoryIncarnation(cfg.DataDir) {
		return nil // New finishes the installation, which changes the identifier after an upgrade
	}
	ctl, err := wal.ReadControl(cfg.DataDir)
	if want := strings.TrimSpace(string(b)); err == nil && strconv.FormatUint(ctl.System, 10) != want {
		return fmt.Errorf("%s belongs to another cluster (system identifier %d, expected %s): correct postgres.data, or move the directory away to clone the primary",
			cfg.DataDir, ctl.System, want)
	}
	return nil
}
