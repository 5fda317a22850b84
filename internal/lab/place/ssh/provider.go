package ssh

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// Kind is the catalog's entry for servers that a study lists.
func Kind() place.Kind {
	return place.Kind{Name: "ssh", About: "your own servers, reached with OpenSSH", New: newProvider, Join: Join}
}

type provider struct {
	*Fleet
	config *config.SSHPlace
}

func newProvider(o place.Options) (place.Provider, error) {
	c := o.Study.SSH
	if c == nil || len(c.Hosts) == 0 {
		return nil, errors.New("the place ssh needs a list of servers: add `ssh: {hosts: […]}` to the study, or pass a file that has it with --place; see docs/lab/ssh.md")
	}
	if key, err := validate(c); err != nil {
		return nil, o.Study.At("ssh."+key, err)
	}
	f := &Fleet{
		Client: SharedClient, Facts: place.Facts{Name: "ssh"}, Binary: o.Binary, Progress: o.Progress,
		Install: c.Install, PostgresMajor: c.Postgres, AgentPort: c.AgentPort,
	}
	add := func(target, address string) *Server {
		s := &Server{Name: target, SSH: remote.Host{Target: target, Config: c.Config}, Addr: address}
		f.Servers = append(f.Servers, s)
		return s
	}
	for _, h := range c.Hosts {
		s := add(h.Host, h.Address)
		s.Disks, s.Sysrq, s.DRBDDevice = h.Disks, h.Sysrq, h.DRBDDevice
		if h.PowerOff != "" {
			s.Power = commands{h.PowerOff, h.PowerOn}
		}
	}
	if c.Client != nil {
		f.Client = DedicatedClient
		add(c.Client.Host, c.Client.Address)
	}
	return &provider{f, c}, nil
}

// validate returns the first error and its key.
func validate(c *config.SSHPlace) (key string, err error) {
	switch {
	case c.Postgres != 0 && (c.Postgres < postgres.MinMajor || c.Postgres > postgres.MaxMajor):
		return "postgres", fmt.Errorf("expected a major version from %d to %d", postgres.MinMajor, postgres.MaxMajor)
	case c.AgentPort < 0 || c.AgentPort > 65535:
		return "agent_port", errors.New("expected a port from 1 to 65535")
	}
	listed := map[string]bool{}
	for i, h := range c.Hosts {
		if key, err := validateHost(h, listed); err != nil {
			return fmt.Sprintf("hosts[%d].%s", i, key), err
		}
	}
	if c.Client != nil {
		key, err = validateHost(config.SSHHost{Host: c.Client.Host, Address: c.Client.Address}, listed)
	}
	return "client." + key, err
}

var diskName = regexp.MustCompile(`^[a-z][a-z0-9-]*$`)

func validateHost(h config.SSHHost, listed map[string]bool) (key string, err error) {
	if err := remote.CheckTarget(h.Host); err != nil {
		return "host", err
	}
	addr, err := netip.ParseAddr(h.Address)
	switch {
	case listed[h.Host]:
		return "host", fmt.Errorf("%s is listed twice", h.Host)
	case h.Address != "" && (err != nil || addr.Zone() != "" || addr.IsUnspecified()):
		return "address", fmt.Errorf("%q is not an IP address of a server, such as 10.0.0.2", h.Address)
	case (h.PowerOff == "") != (h.PowerOn == ""):
		return "power_off", errors.New("set both power_off and power_on, or neither")
	case h.DRBDDevice != "" && !strings.HasPrefix(h.DRBDDevice, "/dev/"):
		return "drbd_device", errors.New("expected the path of an empty block device, preferably in /dev/disk/by-id")
	case h.Sysrq && h.PowerOff != "":
		return "sysrq", errors.New("use either sysrq or power commands")
	}
	listed[h.Host] = true
	for _, name := range slices.Sorted(maps.Keys(h.Disks)) {
		if !diskName.MatchString(name) {
			return "disks." + name, errors.New("a disk's name has lower-case letters, digits and dashes, such as " + place.LocalDisk)
		}
		if dir := h.Disks[name]; !path.IsAbs(dir) || strings.ContainsFunc(dir, unicode.IsControl) {
			return "disks." + name, fmt.Errorf("%q is not an absolute path, such as /mnt/nvme/lab", dir)
		}
	}
	return "", nil
}

func (p *provider) Capabilities() place.Capabilities {
	c := place.Capabilities{Can: Can(), Hosts: len(p.config.Hosts), Hints: map[place.Capability]string{}}
	var noFaults string
	disks := map[string]int{}
	for _, h := range slices.Backward(p.config.Hosts) {
		for name := range h.Disks {
			disks[name]++
		}
		if !h.Disposable {
			noFaults = fmt.Sprintf("set `disposable: true` on %s if the lab may crash it", h.Host)
		}
		if h.PowerOff != "" || h.Sysrq {
			c.TimeoutFactor = 5 // a physical server takes minutes to boot
		}
	}
	if noFaults == "" && p.config.Client == nil {
		noFaults = "add a `client` server, which keeps running during faults"
	}
	if noFaults != "" {
		for _, capability := range c.Can {
			c.Hints[capability] = noFaults
		}
		c.Can = []place.Capability{place.CanRun, place.CanLimitMemory}
	}
	for _, name := range slices.Sorted(maps.Keys(disks)) {
		c.Disks = append(c.Disks, place.Disk{Name: name, About: "a directory on your servers", Hosts: disks[name], Volumes: []place.VolumeKind{place.Instance, place.Replicated, place.ReplicatedAsync}})
	}
	// Killing processes would leave DRBD running in the kernel.
	c.Hints[place.CanMirror] = cmp.Or(noFaults, "give the first two hosts power commands or `sysrq: true`")
	if noFaults == "" && len(p.config.Hosts) >= 2 && min(p.Servers[0].cutMethod(), p.Servers[1].cutMethod()) > cutByKill {
		c.Can = append(c.Can, place.CanMirror)
	}
	return c
}

func (p *provider) Open(ctx context.Context, needs place.Needs) (place.Site, error) {
	site, err := p.Fleet.Open(ctx, needs)
	if err != nil {
		return nil, err
	}
	return site, nil
}

func (p *provider) Clean(ctx context.Context) ([]string, error) {
	lines := make([]string, len(p.Servers))
	err := remote.Each(p.Servers, func(i int, s *Server) error {
		removed, err := clean(ctx, s.SSH, "")
		if removed {
			lines[i] = s.Name + ": removed the lab agent and its data"
		}
		if s.Power != nil && errors.Is(err, remote.ErrUnreachable) {
			return fmt.Errorf("%w; if the run was killed during a power cut, run its power_on command", err)
		}
		return err
	})
	return slices.DeleteFunc(lines, func(line string) bool { return line == "" }), err
}

// commands is Power by the user's shell commands.
type commands struct{ off, on string }

func (c commands) Off(ctx context.Context) error { return runCommand(ctx, "power_off", c.off) }
func (c commands) On(ctx context.Context) error  { return runCommand(ctx, "power_on", c.on) }

// runCommand is not interrupted by Ctrl-C, because a cut that is under way could
// then overtake the power-on. Its error leaves out the command, which may hold a password.
func runCommand(ctx context.Context, key, command string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", command)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	if out, err := cmd.CombinedOutput(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("the %s command: %w: %.1000s", key, errors.Join(err, ctx.Err()), bytes.TrimSpace(out))
	}
	return nil
}
