package ssh

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh/agent"
)

// deployment is a place.Place: one setup's turn on the servers.
type deployment struct {
	pool *pool

	mu       sync.Mutex // guards what follows; never held during I/O
	hosts    []*host
	cuts     map[direction]bool
	released bool
	survivor *host // one that kept running through a power cut
}

type direction struct{ from, to *host }

func (d *deployment) Facts() place.Facts { return d.pool.Site.Facts }

func (d *deployment) all() []*host {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.hosts)
}

// Verify implements place.Verifier.
func (d *deployment) Verify() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if h := d.survivor; h != nil {
		return fmt.Errorf("%s went silent but did not reboot; use a power-off command that neither suspends nor disconnects it", h.server.Name)
	}
	for _, h := range d.hosts {
		if h.Powered() && !h.server.connected() {
			return fmt.Errorf("lost the lab agent on %s without a fault; check that server's journal for a reboot or a killed process", h.server.Name)
		}
	}
	return nil
}

func (d *deployment) Acquire(ctx context.Context, specs []place.HostSpec) ([]place.Host, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	added, err := d.assign(specs)
	if err != nil {
		return nil, err
	}
	if err = d.createVolume(ctx, added); err == nil {
		err = remote.Each(d.all(), func(_ int, h *host) error {
			if slices.Contains(added, h) {
				return h.wrap("start", h.create(ctx))
			}
			if !h.Powered() {
				return nil
			}
			return h.sandbox().SetHosts(ctx, d.hostsFile())
		})
	}
	if err != nil {
		return nil, errors.Join(err, d.remove(ctx, added))
	}
	hosts := make([]place.Host, len(added))
	for i, h := range added {
		hosts[i] = h
	}
	return hosts, nil
}

var hostName = regexp.MustCompile(`^[a-z][a-z0-9-]{0,14}$`)

// assign gives each host the first free server that has its disk.
func (d *deployment) assign(specs []place.HostSpec) ([]*host, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.released {
		return nil, errors.New("acquire hosts: the place was released")
	}
	hosts := slices.Clone(d.hosts)
	for _, spec := range specs {
		taken := slices.ContainsFunc(hosts, func(h *host) bool { return h.spec.Name == spec.Name })
		if taken || spec.Name == "localhost" || !hostName.MatchString(spec.Name) {
			return nil, fmt.Errorf("host name %q: want a unique name of the form %s", spec.Name, hostName)
		}
		h := &host{deployment: d, pool: d.pool, spec: spec}
		i := slices.IndexFunc(d.pool.servers, func(s *server) bool { return h.fits(s, hosts) })
		if i < 0 {
			return nil, fmt.Errorf("no server is left for host %s with disk %q", spec.Name, spec.Disk)
		}
		h.server = d.pool.servers[i]
		hosts = append(hosts, h)
	}
	d.hosts = hosts
	return slices.Clone(hosts[len(hosts)-len(specs):]), nil
}

func (h *host) fits(s *server, others []*host) bool {
	last := s.index == len(h.pool.servers)-1
	switch {
	case h.isClient():
		return last
	case last && h.pool.Client == DedicatedClient:
		return false
	case h.spec.Disk != "" && !h.movable() && s.Disks[h.spec.Disk] == "":
		return false
	}
	return !slices.ContainsFunc(others, func(o *host) bool { return o.server == s && !o.isClient() })
}

func (d *deployment) hostsFile() string {
	var b strings.Builder
	b.WriteString("127.0.0.1 localhost\n::1 localhost ip6-localhost\n")
	for _, h := range d.all() {
		fmt.Fprintf(&b, "%s %s\n", h.Addr(), h.Name())
	}
	return b.String()
}

// Release leaves a server that is off to the next NewPlace or to Site.Close.
func (d *deployment) Release(ctx context.Context) error {
	d.mu.Lock()
	again := d.released
	d.released = true
	d.mu.Unlock()
	if again {
		return nil
	}
	defer d.pool.busy.Store(false)
	return d.remove(ctx, d.all())
}

func (d *deployment) remove(ctx context.Context, hosts []*host) error {
	d.mu.Lock()
	d.hosts = slices.DeleteFunc(d.hosts, func(h *host) bool { return slices.Contains(hosts, h) })
	d.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.pool.scaled(time.Minute))
	defer cancel()
	return remote.Each(hosts, func(_ int, h *host) (err error) {
		h.power.Lock()
		defer h.power.Unlock()
		h.removed = true
		if h.powered.Swap(false) {
			err = h.sandbox().Halt(ctx)
		}
		if err == nil && h.server.connected() {
			err = h.agent().SetFirewall(ctx, agent.Firewall{})
		}
		if err != nil {
			h.server.disconnect() // the agent then does both by itself
		}
		return h.wrap("release", err)
	})
}
