//go:build linux

package vm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	emulator    = "qemu-system-x86_64"
	bootTimeout = 5 * time.Minute
)

// Spec describes a machine. Disks are sparse files.
type Spec struct {
	Name string
	// Systemd boots Debian's init. Otherwise only sshd is started, which is much faster.
	Systemd  bool
	CPUs     int // 1 if zero
	MemoryMB int // 1024 if zero
	DiskMB   int // the size of DataDir and of SpareDevice; 4096 if zero
	// SlowClock makes time pass three to six times slower in an emulated guest, so that
	// programs with short timers do not saturate its CPU.
	SlowClock bool
}

// Machine is one virtual machine. Its disks persist across power cycles and reboots.
type Machine struct {
	fleet  *Fleet
	spec   Spec
	number int

	mu      sync.Mutex
	process *os.Process
	exited  chan struct{} // closed while QEMU is not running
}

// Add creates a machine that is powered off.
func (f *Fleet) Add(ctx context.Context, spec Spec) (*Machine, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.machines) == MaxMachines {
		return nil, fmt.Errorf("the network has addresses for %d virtual machines", MaxMachines)
	}
	m := &Machine{fleet: f, spec: spec, number: len(f.machines) + 1, exited: make(chan struct{})}
	close(m.exited)
	f.machines = append(f.machines, m)
	size := fmt.Sprintf("%dM", cmp.Or(spec.DiskMB, 4096))
	for _, argv := range [][]string{
		{"qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", f.opts.Image.file("root.img"), f.file(m.file("root"))},
		{"mke2fs", "-q", "-t", "ext4", "-b", "4096", "-E", "lazy_journal_init=1", f.file(m.file("data")), size},
		{"qemu-img", "create", "-f", "raw", f.file(m.file("spare")), size},
	} {
		if err := run(ctx, argv[0], argv[1:]...); err != nil {
			return nil, err
		}
	}
	return m, f.addTap(m.number)
}

// file returns a name relative to the fleet's directory, which QEMU's options need not escape.
func (m *Machine) file(kind string) string { return fmt.Sprintf("%d.%s", m.number, kind) }

// Name returns the host name.
func (m *Machine) Name() string { return m.spec.Name }

// Addr returns the IP address. Only the router, its client and other machines reach it.
func (m *Machine) Addr() string { return ip(m.number).String() }

func (m *Machine) args() []string {
	kernel := fmt.Sprintf("console=ttyS0 quiet cryptomgr.notests systemd.getty_auto=no "+
		"lab_name=%s lab_addr=%s lab_router=%s lab_router_mac=%s lab_systemd=%t",
		m.Name(), m.Addr(), ip(routerNumber), mac(routerNumber), m.spec.Systemd)
	accel, cpu := "kvm", "host"
	if !m.fleet.opts.KVM {
		accel, cpu = "tcg,tb-size=512", "Nehalem,+rdrand"
		// Fixed addresses let QEMU reuse translated code between processes. The timer
		// checks and watchdogs misfire when the emulator waits for a CPU.
		kernel += " norandmaps nokaslr mitigations=off init_on_alloc=0 no_timer_check tsc=reliable nowatchdog"
		khz := m.fleet.counterKHz
		if m.spec.SlowClock {
			khz = slowClockKHz
		}
		kernel += " tsc_early_khz=" + strconv.Itoa(khz)
	}
	disk := "if=virtio,format=raw,discard=unmap,"
	if m.spec.SlowClock {
		disk += "cache=unsafe," // flush times mean nothing then, and Kill loses the same data
	}
	image := m.fleet.opts.Image
	return []string{
		"-name", m.Name(), "-nodefaults", "-no-user-config", "-display", "none", "-serial", "stdio", "-sandbox", "on",
		"-machine", "pc,smm=off", "-accel", accel, "-cpu", cpu,
		"-smp", strconv.Itoa(cmp.Or(m.spec.CPUs, 1)), "-m", strconv.Itoa(cmp.Or(m.spec.MemoryMB, 1024)),
		"-kernel", image.file("vmlinuz"), "-initrd", image.file("initrd"), "-append", kernel,
		"-drive", "if=virtio,format=qcow2,cache=unsafe,file=" + m.file("root"),
		"-drive", "if=virtio,format=raw,readonly=on,file=files.img",
		"-drive", disk + "file=" + m.file("data"),
		"-drive", disk + "file=" + m.file("spare"),
		"-netdev", "tap,id=net,script=no,downscript=no,ifname=" + portName(m.number),
		"-device", "virtio-net-pci,netdev=net,romfile=,mac=" + mac(m.number).String(),
	}
}

// Boot powers the machine on unless it is running, and waits until sshd listens.
func (m *Machine) Boot(ctx context.Context) error {
	exited, err := m.start()
	if err != nil {
		return fmt.Errorf("start virtual machine %s: %w", m.Name(), err)
	}
	timeout := time.After(bootTimeout)
	for !m.listening(ctx) {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-exited:
			return fmt.Errorf("virtual machine %s exited while booting:\n%s", m.Name(), m.Console())
		case <-timeout:
			return fmt.Errorf("virtual machine %s did not boot within %v:\n%s", m.Name(), bootTimeout, m.Console())
		case <-time.After(100 * time.Millisecond):
		}
	}
	return nil
}

func (m *Machine) listening(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	conn, err := m.fleet.Dial(ctx, "tcp", net.JoinHostPort(m.Addr(), "22"))
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}

func (m *Machine) start() (<-chan struct{}, error) {
	m.fleet.mu.Lock()
	defer m.fleet.mu.Unlock()
	if m.fleet.closed {
		return nil, errors.New("its fleet is closed")
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	select {
	case <-m.exited:
	default:
		return m.exited, nil
	}
	console, err := os.Create(m.fleet.file(m.file("console")))
	if err != nil {
		return nil, err
	}
	defer func() { _ = console.Close() }()
	cmd := exec.CommandContext(context.Background(), emulator, m.args()...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = m.fleet.dir, console, console
	// Its own process group keeps Ctrl-C from QEMU until the lab has cleaned up.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	started, exited := make(chan error, 2), make(chan struct{})
	go func() {
		defer close(exited)
		started <- m.fleet.within(func() error {
			if err := cmd.Start(); err != nil {
				return err
			}
			started <- nil
			return cmd.Wait() // on this thread, because its end triggers Pdeathsig
		})
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	m.process, m.exited = cmd.Process, exited
	return exited, nil
}

// Kill cuts the power: the guest sends nothing more and loses its page cache. It returns
// when QEMU has exited.
func (m *Machine) Kill() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.process != nil {
		_ = m.process.Kill() // it may have exited
	}
	<-m.exited
}

// Console returns the last lines that QEMU and the guest's kernel printed.
func (m *Machine) Console() string {
	out, err := os.ReadFile(m.fleet.file(m.file("console")))
	if err != nil {
		return err.Error()
	}
	return lastLines(out)
}

// Shell runs a script as root over a new ssh connection and returns its trimmed output.
func (m *Machine) Shell(ctx context.Context, script string) (string, error) {
	cmd := exec.CommandContext(ctx, "ssh", "-F", m.fleet.SSHConfig(), m.Addr(), script)
	cmd.WaitDelay = 5 * time.Second
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}
