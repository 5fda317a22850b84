package hetzner

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/testutil/hcloudtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// openOn opens a site whose servers are the machines.
func openOn(t *testing.T, m *hcloudtest.Machines) (*site, error) {
	p := newProject(t, m)
	t.Cleanup(p.wantNothingLeft)
	p.opt.Binary, p.opt.Study.Hetzner.SSHConfig = m.Binary, m.SSHConfig
	prov := p.provider()
	prov.start = (*site).start
	s, err := prov.Open(t.Context(), testNeeds)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { must(t, s.Close(context.Background())) })
	return s.(*site), nil
}

func TestOtherHostKeyIsRefused(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := hcloudtest.NewMachines(t)
	m.IgnoreUserData = true
	if _, err := openOn(t, m); !errors.Is(err, remote.ErrHostKey) {
		t.Errorf("got %v", err)
	}
}

func TestVolumeWithDataIsRefused(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := hcloudtest.NewMachines(t)
	m.VolumeData = []byte("data without a signature")
	_, err := openOn(t, m)
	wantError(t, err, "holds data and was not formatted")
}

func TestServers(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s, err := openOn(t, hcloudtest.NewMachines(t))
	must(t, err)
	ctx, first := t.Context(), s.servers[0]

	// cutAfterWrite deploys, checks that the first host's disk is empty, writes to it and cuts its power.
	cutAfterWrite := func(t *testing.T, specs []place.HostSpec) []place.Host {
		p, err := s.NewPlace(ctx)
		must(t, err)
		t.Cleanup(func() { must(t, p.Release(ctx)) })
		hosts, err := p.Acquire(ctx, specs)
		must(t, err)
		if _, err := hosts[0].Get(ctx, hosts[0].DataDir()+"/row"); err == nil {
			t.Error("the disk has an earlier deployment's file")
		}
		must(t, hosts[0].Put(ctx, hosts[0].DataDir()+"/row", []byte("kept"), 0o600))
		_, _, err = hosts[0].(place.PowerCycler).Off(ctx)
		must(t, err)
		return hosts
	}
	wantRow := func(t *testing.T, h place.Host) {
		if data, err := h.Get(ctx, h.DataDir()+"/row"); string(data) != "kept" {
			t.Errorf("%s has %q: %v", h.Name(), data, err)
		}
	}
	t.Run("a volume is mounted again after a power cut", func(t *testing.T) {
		hosts := cutAfterWrite(t, testNeeds.Deployments[0])
		must(t, hosts[0].(place.PowerCycler).On(ctx))
		wantRow(t, hosts[0])
	})
	for range 2 {
		t.Run("a volume moves", func(t *testing.T) {
			hosts := cutAfterWrite(t, testNeeds.Deployments[1])
			must(t, hosts[1].(place.Attacher).Attach(ctx, hosts[0]))
			wantRow(t, hosts[1])
			must(t, hosts[0].(place.PowerCycler).On(ctx))
		})
	}
	t.Run("another file system is refused", func(t *testing.T) {
		other := newVolume(s.client, 999)
		other.device = first.volume.device
		wantError(t, other.mount(ctx, first.ssh), "holds data")
		must(t, first.volume.mount(ctx, first.ssh))
	})
	t.Run("an interface without DHCP is configured", func(t *testing.T) {
		const mac = "86:00:00:aa:bb:cc"
		configure := func() (string, error) {
			return first.ssh.Script(ctx, networkScript+"\nip route get 10.177.0.3", "10.177.0.2", mac, privateRange, privateGateway, "1")
		}
		_, err := configure()
		wantError(t, err, "no interface")
		_, err = first.ssh.Script(ctx, `ip link add enp7s0 address "$1" type veth peer name far`, mac)
		must(t, err)
		if route, err := configure(); !strings.Contains(route, "via 10.177.0.1 dev enp7s0 src 10.177.0.2") {
			t.Errorf("route %q: %v", route, err)
		}
	})
}
