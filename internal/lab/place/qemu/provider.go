//go:build linux

package qemu

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/lab/place/qemu/vm"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh"
)

// Kind is the place's entry in the catalog.
func Kind() place.Kind {
	return place.Kind{
		Name: "qemu", About: "virtual machines on this machine, with real kernels, ext4 and DRBD; needs root",
		Flags: local.Kind().Flags, New: newProvider,
	}
}

type provider struct {
	opts    place.Options
	config  config.QEMUPlace
	workDir string
}

func newProvider(o place.Options) (place.Provider, error) {
	c := *cmp.Or(o.Study.QEMU, &config.QEMUPlace{})
	c.CacheDir = cmp.Or(c.CacheDir, vm.DefaultCacheDir)
	switch err := vm.CheckDir(c.CacheDir); {
	case err != nil:
		return nil, o.Study.At("qemu.cache_dir", err)
	case c.KVM && c.SlowClock:
		return nil, o.Study.At("qemu.slow_clock", errors.New("works only under emulation: remove it or `kvm`"))
	case c.CPUs < 0 || c.CPUs > 64:
		return nil, o.Study.At("qemu.cpus", errors.New("expected 1 to 64"))
	case c.MemoryMB != 0 && (c.MemoryMB < 512 || c.MemoryMB > 1<<18):
		return nil, o.Study.At("qemu.memory_mb", errors.New("expected 512 to 262144"))
	}
	workDir, err := filepath.Abs(cmp.Or(o.Flags["work-dir"], vm.DefaultWorkDir))
	if err = cmp.Or(err, vm.CheckDir(workDir)); err != nil {
		return nil, fmt.Errorf("--work-dir: %w", err)
	}
	return &provider{opts: o, config: c, workDir: workDir}, nil
}

func (p *provider) timeoutFactor() float64 {
	if p.config.KVM {
		return 2
	}
	return 4
}

func (p *provider) Capabilities() place.Capabilities {
	return place.Capabilities{
		Can:   append(ssh.Can(), place.CanAttach, place.CanMirror),
		Hints: map[place.Capability]string{place.CanControlDisk: "use --place local"},
		Disks: []place.Disk{{
			Name: place.LocalDisk, About: "ext4 on a virtual disk",
			Volumes: []place.VolumeKind{place.Instance, place.Replicated, place.ReplicatedAsync},
		}},
		BlankHosts: true, Hosts: vm.MaxMachines, TimeoutFactor: p.timeoutFactor(),
	}
}

func (p *provider) image(needs place.Needs) vm.Image {
	return vm.FindImage(p.config.CacheDir, needs.Packages)
}

func (p *provider) clientOptions() local.Options {
	return local.Options{Binary: p.opts.Self, WorkDir: p.workDir}
}

func (p *provider) Preflight(_ context.Context, needs place.Needs) error {
	if err := p.image(needs).Preflight(); err != nil {
		return err
	}
	if _, err := os.Stat("/dev/kvm"); err != nil && p.config.KVM {
		return fmt.Errorf("KVM is not available: remove qemu.kvm from the study to use emulation: %w", err)
	}
	return remote.CheckBinary(p.opts.Binary, "amd64")
}

func (p *provider) Clean(ctx context.Context) ([]string, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("lab clean needs root: run it with sudo")
	}
	lines, clientErr := local.Clean(ctx, p.clientOptions())
	dirs, err := vm.Clean(ctx, p.workDir)
	for _, dir := range dirs {
		lines = append(lines, "removed the virtual disks in "+dir)
	}
	return lines, errors.Join(clientErr, err)
}
