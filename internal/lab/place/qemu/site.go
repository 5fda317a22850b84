//go:build linux

package qemu

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/lab/place/local/guest"
	"github.com/holdfast-db/holdfast/internal/lab/place/qemu/vm"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

type site struct {
	vms     *vm.Fleet
	servers *ssh.Site
	client  local.Options
	info    place.Info
}

func (p *provider) Open(ctx context.Context, needs place.Needs) (place.Site, error) {
	image := p.image(needs)
	if !image.Built() {
		p.opts.Progress("building the guest image in " + image.Dir + " (once; it takes a few minutes)")
	}
	if err := image.Build(ctx); err != nil {
		return nil, err
	}
	if _, err := vm.Clean(ctx, p.workDir); err != nil {
		return nil, err
	}
	vms, err := vm.NewFleet(ctx, vm.Options{Image: image, WorkDir: p.workDir, KVM: p.config.KVM, Files: map[string]string{"holdfast": p.opts.Binary}})
	if err != nil {
		return nil, err
	}
	servers, err := p.boot(ctx, vms, needs)
	if err != nil {
		return nil, errors.Join(err, vms.Close())
	}
	info := servers.Info()
	info.Binary = guest.Program // the one path that the client host has too
	info.Environment["place"] = "qemu: virtual machines on this machine, emulated"
	if p.config.KVM {
		info.Environment["place"] = "qemu: virtual machines on this machine, with KVM"
	}
	return &site{vms: vms, servers: servers, client: p.clientOptions(), info: info}, nil
}

func (p *provider) boot(ctx context.Context, vms *vm.Fleet, needs place.Needs) (*ssh.Site, error) {
	fleet := &ssh.Fleet{Client: ssh.NoClient, Facts: p.facts(), Binary: p.opts.Binary, TimeoutFactor: p.timeoutFactor()}
	for i := range max(1, needs.Hosts()) {
		m, err := vms.Add(ctx, vm.Spec{
			Name: fmt.Sprintf("vm%d", i+1), CPUs: p.config.CPUs, MemoryMB: p.config.MemoryMB, SlowClock: p.config.SlowClock,
			DiskMB: 4096 + 2*int(needs.HostSpace>>20),
		})
		if err != nil {
			return nil, err
		}
		fleet.Servers = append(fleet.Servers, &ssh.Server{
			Name: m.Name(), Addr: m.Addr(), SSH: remote.Host{Target: m.Addr(), Config: vms.SSHConfig()},
			Disks: map[string]string{place.LocalDisk: vm.DataDir + "/lab"}, Power: power{m}, Binary: vm.FilesDir + "/holdfast",
			Dial: func(ctx context.Context, addr string) (net.Conn, error) { return vms.Dial(ctx, "tcp", addr) },
		})
	}
	p.opts.Progress("booting the virtual machines")
	if err := remote.Each(fleet.Servers, func(_ int, s *ssh.Server) error { return s.Power.On(ctx) }); err != nil {
		return nil, err
	}
	return fleet.Open(ctx, needs)
}

func (p *provider) facts() place.Facts {
	facts := place.Facts{
		Name: "qemu", Simulated: true, Evidence: result.EvidenceVM,
		Simulation: []string{
			"Hosts: virtual machines that share this machine's CPUs and disk. No network latency is added.",
			"Power cuts: QEMU is killed. The guest loses its page cache, but writes that reached the virtual disk survive without a flush.",
		},
	}
	if !p.config.KVM {
		facts.Notes = []string{result.CaveatEmulation}
	}
	if p.config.SlowClock {
		facts.Notes = append(facts.Notes, "Guest clocks ran several times slower than real time. Failovers take that much longer, and latencies measured in a guest are too low.")
	}
	return facts
}

type power struct{ machine *vm.Machine }

func (p power) On(ctx context.Context) error { return p.machine.Boot(ctx) }

func (p power) Off(context.Context) error {
	p.machine.Kill()
	return nil
}

func (s *site) Info() place.Info { return s.info }

func (s *site) NewPlace(ctx context.Context) (place.Place, error) {
	client, err := local.New(s.client)
	if err != nil {
		return nil, err
	}
	guests, err := s.servers.NewPlace(ctx)
	if err != nil {
		return nil, errors.Join(err, client.Release(ctx))
	}
	return &deployment{router: s.vms.Router, guests: guests, client: client}, nil
}

func (s *site) Close(context.Context) error {
	s.servers.Discard()
	return s.vms.Close()
}
