//go:build linux

package vm

import (
	"bytes"
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// DefaultCacheDir holds the built images.
const DefaultCacheDir = "/var/cache/holdfast/qemu"

//go:embed image.sh
var imageScript string

// Image is a kernel and a root file system with systemd, sshd, sudo, PostgreSQL and DRBD.
type Image struct {
	Dir      string
	packages []string
}

// FindImage returns the image with the given extra packages. It may not be built yet.
func FindImage(cacheDir string, packages []string) Image {
	packages = slices.Compact(slices.Sorted(slices.Values(packages)))
	packages = slices.DeleteFunc(packages, func(name string) bool { return name == "drbd-utils" }) // in every image
	release, _ := os.ReadFile("/etc/os-release")                                                   // Build reports a missing file
	sum := sha256.Sum256([]byte(imageScript + string(release) + strings.Join(packages, " ")))
	return Image{Dir: filepath.Join(cacheDir, fmt.Sprintf("%x", sum[:6])), packages: packages}
}

func (i Image) file(name string) string { return filepath.Join(i.Dir, name) }

// Built reports whether the image is in the cache.
func (i Image) Built() bool {
	_, err := os.Stat(i.file("root.img"))
	return err == nil
}

// Preflight checks that this machine can build and boot the image.
func (i Image) Preflight() error {
	if runtime.GOARCH != "amd64" {
		return fmt.Errorf("virtual machines need an amd64 machine, and this one is %s", runtime.GOARCH)
	}
	if os.Geteuid() != 0 {
		return errors.New("virtual machines need root for their private network: run with sudo")
	}
	programs := map[string]string{
		emulator: "qemu-system-x86", "qemu-img": "qemu-utils", "mke2fs": "e2fsprogs",
		"ssh-keygen": "openssh-client", "nsenter": "util-linux",
	}
	if !i.Built() {
		programs["mmdebstrap"] = "mmdebstrap"
	}
	var missing []string
	for program, pkg := range programs {
		if _, err := exec.LookPath(program); err != nil {
			missing = append(missing, pkg)
		}
	}
	if len(missing) > 0 {
		slices.Sort(missing)
		return fmt.Errorf("programs for virtual machines are missing: run apt-get install %s", strings.Join(missing, " "))
	}
	if _, err := os.Stat("/dev/net/tun"); err != nil {
		return fmt.Errorf("virtual machines need tap devices: run modprobe tun: %w", err)
	}
	return nil
}

// Build builds the image unless it is cached. Concurrent builds wait for each other.
func (i Image) Build(ctx context.Context) (err error) {
	if i.Built() {
		return nil
	}
	cache := filepath.Dir(i.Dir)
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return err
	}
	lock, err := waitForLock(ctx, cache)
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }()
	if i.Built() {
		return nil
	}
	partial := i.Dir + ".partial"
	if err := os.RemoveAll(partial); err != nil {
		return err
	}
	if err := os.Mkdir(partial, 0o755); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(partial)) }()
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-c", imageScript + "sync ./*", "image.sh"}, i.packages...)...)
	cmd.Dir = partial
	// The namespaces end the build's processes and mounts with the shell, so removing the
	// directory cannot descend into a mounted /dev or /sys.
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := childproc.Run(cmd, (*exec.Cmd).Start); err != nil {
		return fmt.Errorf("build the guest image: %w\n%s", errors.Join(ctx.Err(), err), lastLines(out.Bytes()))
	}
	return os.Rename(partial, i.Dir)
}

func waitForLock(ctx context.Context, dir string) (*os.File, error) {
	for {
		f, err := filelock.TryDir(dir)
		if !errors.Is(err, filelock.ErrLocked) {
			return f, err
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return nil, ctx.Err()
		}
	}
}

func run(ctx context.Context, program string, args ...string) error {
	if out, err := exec.CommandContext(ctx, program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", program, errors.Join(ctx.Err(), err), lastLines(out))
	}
	return nil
}

func lastLines(out []byte) string {
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	return strings.Join(lines[max(0, len(lines)-30):], "\n")
}
