package node

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// probeLink tries new connections to a peer, and tells the core.
func (p *process) probeLink(ctx context.Context, peers *transport.Peers, e cluster.ProbeLink) {
	result := cluster.LinkProbed{To: e.To}
	var both sync.WaitGroup
	both.Go(func() { result.Agent, result.Either = peers.Probe(ctx, e.To) })
	if h, ok := p.roster.Current().Host(e.To); ok && e.Postgres {
		result.Postgres = p.knock(ctx, h.Postgres, transport.DialTimeout) == nil
	}
	both.Wait()
	if ctx.Err() == nil {
		p.tell(result)
	}
}

// ping tells the core if a peer's kernel answers.
func (p *process) ping(ctx context.Context, e cluster.Ping) {
	h, ok := p.roster.Current().Host(e.To)
	if !ok {
		return
	}
	switch err := p.knock(ctx, h.Address, p.timing.Suspect); {
	case err == nil:
		p.tell(cluster.Pinged{To: e.To})
	case errors.Is(err, syscall.ECONNREFUSED) && e.Postgres && p.knock(ctx, h.Postgres, p.timing.Suspect) == nil:
		p.tell(cluster.Pinged{To: e.To, AgentGone: true})
	}
}

// knock opens a connection and closes it. Neither an agent nor Postgres logs one without data.
func (p *process) knock(ctx context.Context, address string, within time.Duration) error {
	c, err := (&net.Dialer{Timeout: within}).DialContext(ctx, "tcp", p.platform().Resolve(address))
	if err == nil {
		_ = c.Close()
	}
	return err
}
