package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
)

func applyFirewall(ctx context.Context, c Config, f Firewall) error {
	cmd := exec.CommandContext(context.WithoutCancel(ctx), "nft", "-f", "-")
	cmd.Stdin = strings.NewReader(f.Script(int(c.Listen.Port()), c.SSHPort))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("set firewall rules with nft: %w: %s", err, out)
	}
	return nil
}

// labDir returns the lab's directory within dir. An unmounted disk is an error,
// because it would look like data loss or measure the root file system.
func (c Config) labDir(dir string) (string, error) {
	if !filepath.IsAbs(dir) {
		return "", fmt.Errorf("disk directory %q is not absolute", dir)
	}
	for _, d := range c.Disks {
		if d.Dir != dir {
			continue
		}
		if mounted, _ := mountinfo.Mounted(d.MountPoint); !mounted {
			return "", fmt.Errorf("%s is no longer mounted; add it to /etc/fstab so that it returns after a power cut", d.MountPoint)
		}
	}
	return filepath.Join(dir, Subdir), nil
}

// openSysrq opens the kernel's trigger if this run may reset this kernel.
func (c Config) openSysrq() (*os.File, error) {
	if !c.Sysrq {
		return nil, errors.New("sysrq is not enabled for this server")
	}
	namespace, _ := os.Readlink("/proc/self/ns/pid")
	if err := CheckSysrq(namespace != remote.InitialPIDNamespace, BootID(), c.LauncherBootID); err != nil {
		return nil, err
	}
	return os.OpenFile("/proc/sysrq-trigger", os.O_WRONLY, 0)
}
