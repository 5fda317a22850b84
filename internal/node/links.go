package node

import (
	"context"
	"net"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// AlarmLinkBlocked is raised on a member that cannot connect to another one that is running.
var AlarmLinkBlocked = alarm.Define("link-blocked")

// probeLink tries new connections to a peer, and tells the core.
func (p *process) probeLink(ctx context.Context, peers *transport.Peers, e cluster.ProbeLink) {
	result := cluster.LinkProbed{To: e.To}
	var both sync.WaitGroup
	both.Go(func() { result.Agent, result.Either = peers.Probe(ctx, e.To) })
	if h, ok := p.roster.Current().Host(e.To); ok && e.Postgres {
		d := net.Dialer{Timeout: transport.DialTimeout}
		if c, err := d.DialContext(ctx, "tcp", p.platform().Resolve(h.Postgres)); err == nil {
			result.Postgres = true
			_ = c.Close() // Postgres logs no error for a connection without data
		}
	}
	both.Wait()
	if ctx.Err() == nil {
		p.tell(result)
	}
}

// probeStandbys gives the core current results before it picks the target of a switchover.
func (a *adminServer) probeStandbys(ctx context.Context) {
	var all sync.WaitGroup
	for _, s := range a.obs.now().ClusterState.S {
		all.Go(func() { a.probeLink(ctx, a.peers, cluster.ProbeLink{To: s.Node, Postgres: true}) })
	}
	all.Wait()
}
