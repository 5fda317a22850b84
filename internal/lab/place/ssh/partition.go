package ssh

import (
	"context"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh/agent"
)

func (h *host) Cut(ctx context.Context, peer place.Host) error  { return h.partition(ctx, peer, true) }
func (h *host) Heal(ctx context.Context, peer place.Host) error { return h.partition(ctx, peer, false) }

// peer finds another host of the deployment by name, so callers may wrap hosts.
func (h *host) peer(other place.Host) (*host, error) {
	for _, p := range h.deployment.all() {
		if p.Name() == other.Name() && p.server != h.server {
			return p, nil
		}
	}
	return nil, fmt.Errorf("%s is not on another server of the same place", other.Name())
}

// partition drops packets at the receiver, so the sender's TCP sees plain loss.
func (h *host) partition(ctx context.Context, peer place.Host, cut bool) error {
	to, err := h.peer(peer)
	if err != nil {
		return h.wrap("partition", err)
	}
	h.deployment.mu.Lock()
	h.deployment.cuts[direction{h, to}] = cut
	h.deployment.mu.Unlock()
	return to.wrap("partition", to.updateFirewall(ctx))
}

func (d *deployment) rules(h *host) agent.Firewall {
	f := agent.Firewall{Private: d.pool.Private}
	for _, s := range d.pool.servers {
		f.Peers = append(f.Peers, s.Agent.Addr())
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	silenced := h.silenced.Load()
	for _, peer := range d.hosts {
		if peer == h {
			continue
		}
		rebooting := peer.silenced.Load() && peer.server.Cut == cutBySysrq
		if silenced || rebooting || d.cuts[direction{peer, h}] {
			f.From = append(f.From, peer.server.Agent.Addr())
		}
		if silenced {
			f.To = append(f.To, peer.server.Agent.Addr())
		}
	}
	return f
}

// updateFirewall leaves a server without power to its next boot.
func (h *host) updateFirewall(ctx context.Context) error {
	h.firewall.Lock()
	defer h.firewall.Unlock()
	client := h.agent()
	err := client.SetFirewall(ctx, h.deployment.rules(h))
	if client.Closed() && !h.Powered() {
		return nil
	}
	return err
}

func (d *deployment) updateFirewalls(ctx context.Context) error {
	return remote.Each(d.all(), func(_ int, h *host) error { return h.updateFirewall(ctx) })
}
