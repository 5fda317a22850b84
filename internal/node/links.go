package node

import (
	"context"
	"net"
	"sync"
	"time"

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
		result.Postgres = p.accepts(ctx, h.Postgres, transport.DialTimeout)
	}
	both.Wait()
	if ctx.Err() == nil {
		p.tell(result)
	}
}

// ping tells the core if a peer's kernel answers.
func (p *process) ping(ctx context.Context, e cluster.Ping) {
	h, ok := p.roster.Current().Host(e.To)
	if ok && (p.accepts(ctx, h.Address, p.timing.Suspect) || e.Postgres && p.accepts(ctx, h.Postgres, p.timing.Suspect)) {
		p.tell(cluster.Pinged{To: e.To})
	}
}

// accepts opens a connection and closes it. Neither an agent nor Postgres logs one without data.
func (p *process) accepts(ctx context.Context, address string, within time.Duration) bool {
	c, err := (&net.Dialer{Timeout: within}).DialContext(ctx, "tcp", p.platform().Resolve(address))
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}

// probeStandbys gives the core current results before it picks the target of a switchover.
func (a *adminServer) probeStandbys(ctx context.Context) {
	var all sync.WaitGroup
	for _, s := range a.obs.now().ClusterState.S {
		all.Go(func() { a.probeLink(ctx, a.peers, cluster.ProbeLink{To: s.Node, Postgres: true}) })
	}
	all.Wait()
}
