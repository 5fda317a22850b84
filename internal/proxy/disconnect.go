package proxy

import (
	"slices"
	"sync"

	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// keepDisconnects is how many finished requests the proxy reports, and so does not repeat.
const keepDisconnects = 16

type disconnects struct {
	mu   sync.Mutex
	done []protocol.Disconnect
}

func (d *disconnects) recent() []protocol.Disconnect {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.done)
}

// disconnect ends a role's pooled clients, once for each request. The agents end the unpooled ones,
// whose roles the proxy cannot see.
func (p *proxy) disconnect(q *protocol.Disconnect) {
	d := &p.disconnects
	d.mu.Lock()
	defer d.mu.Unlock()
	if q == nil || p.pool == nil || slices.ContainsFunc(d.done, func(old protocol.Disconnect) bool { return old.ID == q.ID }) {
		return
	}
	n := p.pool.Disconnect(q.Role)
	d.done = append(d.done[max(len(d.done)+1-keepDisconnects, 0):], protocol.Disconnect{ID: q.ID, Clients: n})
	p.log.Warn("disconnected a role's pooled clients", "role", q.Role, "count", n)
	p.router.poke()
}
