// Package hetzner is the place that rents Hetzner Cloud servers for one run and
// uses them as ssh hosts.
//
// Labels are the only record of what a run owns. Every resource gets its label in
// the request that creates it, and the same sweep by label follows success,
// failure, an interrupt and `lab clean`.
package hetzner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Name is the value of --place.
const Name = "hetzner"

const (
	defaultLocation   = "fsn1"
	defaultServerType = "cpx32"
	defaultImage      = "debian-12"

	timeoutFactor = 3 // power and volume actions take seconds, a boot up to a minute
)

// Kind returns the place's catalog entry.
func Kind() place.Kind {
	return place.Kind{
		Name: Name, About: "Hetzner Cloud servers, rented for the run and then deleted",
		Unverified: "not run against the live service",
		Flags: []place.Flag{
			{Name: "location", Usage: "location of the servers (default " + defaultLocation + ")"},
			{Name: "server-type", Usage: "type of the servers (default " + defaultServerType + ")"},
			{Name: "image", Usage: "Debian or Ubuntu image of the servers (default " + defaultImage + ")"},
			{Name: "run", Usage: "lab clean only: delete the run with this id, even if another machine started it"},
		},
		New: newProvider, Join: ssh.Join,
	}
}

// settings are the checked options.
type settings struct {
	client           *Client
	config           config.HetznerPlace
	sshFrom          []net.IPNet
	binary, stateDir string
	progress         func(string)
}

type provider struct {
	settings
	onlyRun string                                          // --run
	start   func(*site, context.Context, place.Needs) error // site.start, unless a test has no servers
}

func newProvider(opt place.Options) (place.Provider, error) {
	c := *cmp.Or(opt.Study.Hetzner, &config.HetznerPlace{})
	c.Location = cmp.Or(opt.Flags["location"], c.Location, defaultLocation)
	c.ServerType = cmp.Or(opt.Flags["server-type"], c.ServerType, defaultServerType)
	c.Image = cmp.Or(opt.Flags["image"], c.Image, defaultImage)
	if c.VolumeGB != 0 && (c.VolumeGB < minVolumeGB || c.VolumeGB > maxVolumeGB) {
		return nil, opt.Study.At("hetzner.volume_gb", fmt.Errorf("%d is out of range: use %d to %d", c.VolumeGB, minVolumeGB, maxVolumeGB))
	}
	if len(c.SSHFrom) == 0 {
		c.SSHFrom = []string{"0.0.0.0/0"}
	}
	p := &provider{
		settings: settings{config: c, binary: opt.Binary, stateDir: filepath.Join(opt.StateDir, Name), progress: opt.Progress},
		onlyRun:  opt.Flags["run"], start: (*site).start,
	}
	for i, cidr := range c.SSHFrom {
		ip, network, err := net.ParseCIDR(cidr)
		if err != nil || ip.To4() == nil {
			return nil, opt.Study.At(fmt.Sprintf("hetzner.ssh_from[%d]", i), fmt.Errorf("%q is not an IPv4 network such as 203.0.113.7/32", cidr))
		}
		p.sshFrom = append(p.sshFrom, *network)
	}
	if id, given := opt.Flags["run"]; given && !runID.MatchString(id) {
		return nil, fmt.Errorf("--run %q is not a run id: `holdfast lab clean --place hetzner` lists them", id)
	}
	if opt.StateDir == "" {
		return nil, errors.New("there is no directory for the run's ssh keys: set HOME or XDG_STATE_HOME")
	}
	var err error
	if p.client, err = NewClient(opt.Getenv); err != nil {
		return nil, err
	}
	return p, nil
}

func (p *provider) Capabilities() place.Capabilities {
	return place.Capabilities{
		Can: append(ssh.Can(), place.CanAttach, place.CanMirror),
		Disks: []place.Disk{
			{Name: place.LocalDisk, About: "the server's local disk", Volumes: []place.VolumeKind{place.Instance, place.Replicated, place.ReplicatedAsync}},
			{Name: place.VolumeDisk, About: "a Hetzner Cloud volume", Volumes: []place.VolumeKind{place.Network}},
		},
		Hosts: maxServers - 1, TimeoutFactor: timeoutFactor, BlankHosts: true,
	}
}

func (p *provider) Preflight(ctx context.Context, needs place.Needs) error {
	if p.onlyRun != "" {
		return errors.New("--run is a flag of `holdfast lab clean`")
	}
	if _, err := exec.LookPath("ssh"); err != nil {
		return fmt.Errorf("install the OpenSSH client: %w", err)
	}
	if _, err := fileops.ReadLimited(cmp.Or(p.config.SSHConfig, os.DevNull), fileops.SmallFileLimit); err != nil {
		return fmt.Errorf("hetzner.ssh_config: %w", err)
	}
	_, err := p.plan(ctx, needs)
	return err
}

func (p *provider) Quote(ctx context.Context, needs place.Needs) (place.Quote, error) {
	pl, err := p.plan(ctx, needs)
	if err != nil {
		return place.Quote{}, err
	}
	return pl.quote(needs.Duration), nil
}
