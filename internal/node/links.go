package node

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// probeLink tries new connections to a peer, and tells the core.
func (a *agent) probeLink(ctx context.Context, e cluster.ProbeLink) {
	result := cluster.LinkProbed{To: e.To}
	var both sync.WaitGroup
	h, known := a.Roster.Current().Host(e.To)
	both.Go(func() {
		result.Agent, result.Either = a.peers.Probe(ctx, e.To)
		result.Accepted = result.Agent || known && a.knock(ctx, h.Address, a.Timing.Suspect) == nil
	})
	if known && e.Postgres {
		result.Postgres = a.knock(ctx, h.Postgres, transport.DialTimeout) == nil
	}
	both.Wait()
	if ctx.Err() == nil {
		a.Tell(result)
	}
}

// ping tells the core if a peer's kernel answers.
func (a *agent) ping(ctx context.Context, e cluster.Ping) {
	h, ok := a.Roster.Current().Host(e.To)
	if !ok {
		return
	}
	switch err := a.knock(ctx, h.Address, a.Timing.Suspect); {
	case err == nil:
		a.Tell(cluster.Pinged{To: e.To})
	case errors.Is(err, syscall.ECONNREFUSED) && e.Postgres && a.knock(ctx, h.Postgres, a.Timing.Suspect) == nil:
		a.Tell(cluster.Pinged{To: e.To, AgentGone: true})
	}
}

// pingPostmaster tells the core if a peer's Postgres answers.
func (a *agent) pingPostmaster(ctx context.Context, e cluster.PingPostmaster) {
	ctx, cancel := context.WithTimeout(ctx, a.Timing.Stall)
	defer cancel()
	if h, ok := a.Roster.Current().Host(e.To); ok && postgresAnswers(ctx, a.Platform().Resolve(h.Postgres)) {
		a.Tell(cluster.PostmasterPinged(e))
	}
}

// postgresAnswers asks for GSSAPI encryption, and leaves. That needs no login and no free connection,
// and Postgres does not log it, as it would an abandoned TLS handshake.
func postgresAnswers(ctx context.Context, address string) bool {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return false
	}
	defer func() { _ = c.Close() }()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	request, _ := new(pgproto3.GSSEncRequest).Encode(nil)
	var answer [1]byte
	if _, err = c.Write(request); err == nil {
		_, err = c.Read(answer[:])
	}
	return err == nil && (answer[0] == 'G' || answer[0] == 'N')
}

// knock opens a connection and closes it. Neither an agent nor Postgres logs one without data.
func (a *agent) knock(ctx context.Context, address string, within time.Duration) error {
	c, err := (&net.Dialer{Timeout: within}).DialContext(ctx, "tcp", a.Platform().Resolve(address))
	if err == nil {
		_ = c.Close()
	}
	return err
}
