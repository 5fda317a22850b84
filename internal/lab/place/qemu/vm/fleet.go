//go:build linux

package vm

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"github.com/holdfast-db/holdfast/internal/sys/filelock"
)

// DefaultWorkDir holds the disks of running machines.
const DefaultWorkDir = "/var/tmp/holdfast-qemu"

// What every guest has.
const (
	FilesDir    = "/opt/lab" // Options.Files, read-only
	DataDir     = "/data"    // an ext4 file system on its own disk
	SpareDevice = "/dev/vdd" // an empty block device
	SudoUser    = "admin"    // logs in with the same key as root, and has passwordless sudo
)

const fleetPrefix = "holdfast-vms-"

//go:embed boot.sh
var bootScript []byte

// Options configure a Fleet.
type Options struct {
	Image   Image
	WorkDir string
	// Files maps names in FilesDir to files on this machine. A disk is far cheaper than an
	// upload under emulation.
	Files map[string]string
	KVM   bool
}

// Fleet is a set of machines on one private network.
type Fleet struct {
	*Router
	opts Options
	dir  string
	lock *os.File // tells Clean that the fleet is alive

	counterKHz int // 0 with KVM

	mu       sync.Mutex
	machines []*Machine
	closed   bool
}

// NewFleet creates the network and fresh ssh keys. The image must be built.
func NewFleet(ctx context.Context, o Options) (*Fleet, error) {
	f := &Fleet{opts: o}
	var err error
	if !o.KVM {
		if f.counterKHz, err = counterKHz(); err != nil {
			return nil, err
		}
	}
	if f.Router, err = newRouter(); err != nil {
		return nil, err
	}
	for _, step := range []func(context.Context) error{f.makeDir, f.makeFilesDisk} {
		if err := step(ctx); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	return f, nil
}

func (f *Fleet) file(name string) string { return filepath.Join(f.dir, name) }

func (f *Fleet) makeDir(ctx context.Context) error {
	if err := os.MkdirAll(f.opts.WorkDir, 0o700); err != nil {
		return err
	}
	parent, err := waitForLock(ctx, f.opts.WorkDir)
	if err != nil {
		return err
	}
	defer func() { _ = parent.Close() }()
	// The directory's owner could replace the ssh configuration, whose commands root runs.
	var st syscall.Stat_t
	if err := syscall.Lstat(f.opts.WorkDir, &st); err != nil {
		return err
	}
	if int(st.Uid) != os.Geteuid() {
		return fmt.Errorf("work directory %s belongs to another user: choose one that root owns", f.opts.WorkDir)
	}
	if f.dir, err = os.MkdirTemp(f.opts.WorkDir, fleetPrefix); err != nil {
		return err
	}
	f.lock, err = filelock.TryDir(f.dir)
	return err
}

func (f *Fleet) makeFilesDisk(ctx context.Context) error {
	staging := f.file("files")
	if err := os.Mkdir(staging, 0o755); err != nil {
		return err
	}
	if err := f.makeKeys(ctx, staging); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(staging, "boot.sh"), bootScript, 0o644); err != nil {
		return err
	}
	for name, path := range f.opts.Files {
		if err := run(ctx, "install", "-m", "755", "--", path, filepath.Join(staging, name)); err != nil {
			return err
		}
	}
	if err := run(ctx, "mke2fs", "-q", "-t", "ext4", "-O", "^has_journal", "-d", staging, f.file("files.img"), "1G"); err != nil {
		return err
	}
	return os.RemoveAll(staging)
}

// makeKeys writes the guests' keys to staging and the client's to the fleet's directory.
func (f *Fleet) makeKeys(ctx context.Context, staging string) error {
	hostKey, userKey := filepath.Join(staging, "host_key"), filepath.Join(staging, "user_key")
	for _, key := range []string{hostKey, userKey} {
		if err := run(ctx, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", key); err != nil {
			return err
		}
	}
	public, err := os.ReadFile(hostKey + ".pub")
	if err != nil {
		return err
	}
	// The default key exchange takes seconds under emulation.
	config := fmt.Sprintf(`User root
IdentityFile "%s"
IdentitiesOnly yes
IdentityAgent none
UserKnownHostsFile "%s"
StrictHostKeyChecking yes
UpdateHostKeys no
BatchMode yes
KexAlgorithms curve25519-sha256
ProxyCommand nsenter --net=%s '%s' nc %%h %%p
`, f.file("user_key"), f.file("known_hosts"), f.Namespace(), f.opts.Image.file("busybox"))
	if err := os.Chmod(userKey+".pub", 0o644); err != nil {
		return err
	}
	if err := os.Rename(userKey, f.file("user_key")); err != nil {
		return err
	}
	if err := os.WriteFile(f.file("known_hosts"), append([]byte("* "), public...), 0o600); err != nil {
		return err
	}
	return os.WriteFile(f.SSHConfig(), []byte(config), 0o600)
}

// CheckDir checks that a cache or work directory can be named in an ssh configuration.
func CheckDir(dir string) error {
	if !filepath.IsAbs(dir) || strings.ContainsAny(dir, "\"'\\%$\r\n") {
		return fmt.Errorf("want an absolute path without quotes, backslashes, %% or $, got %q", dir)
	}
	return nil
}

// SSHConfig returns the file with which `ssh -F FILE ADDRESS` logs in to a machine as root.
func (f *Fleet) SSHConfig() string { return f.file("ssh_config") }

// Close kills the machines and removes their disks. It is safe to call twice.
func (f *Fleet) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil
	}
	f.closed = true
	for _, m := range f.machines {
		m.Kill()
	}
	f.close()
	err := os.RemoveAll(f.dir)
	_ = f.lock.Close()
	return err
}

// Clean removes the directories of fleets whose process was killed, and returns them.
func Clean(ctx context.Context, workDir string) ([]string, error) {
	parent, err := waitForLock(ctx, workDir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer func() { _ = parent.Close() }()
	entries, err := parent.ReadDir(0)
	if err != nil {
		return nil, err
	}
	var removed []string
	for _, e := range entries {
		if !e.IsDir() || !strings.HasPrefix(e.Name(), fleetPrefix) {
			continue
		}
		dir := filepath.Join(workDir, e.Name())
		lock, err := filelock.TryDir(dir)
		if errors.Is(err, filelock.ErrLocked) || errors.Is(err, os.ErrNotExist) {
			continue
		} else if err != nil {
			return removed, err
		}
		if err := errors.Join(os.RemoveAll(dir), lock.Close()); err != nil {
			return removed, err
		}
		removed = append(removed, dir)
	}
	return removed, nil
}
