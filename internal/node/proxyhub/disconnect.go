package proxyhub

import (
	"context"
	"crypto/rand"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Disconnect makes the proxies end a role's pooled clients, and returns how many there were. It
// describes each pooling proxy that has not confirmed this, also among those that only other agents know.
func (h *Hub) Disconnect(ctx context.Context, role string, known []protocol.Proxy) (clients int, unconfirmed []string) {
	h.disconnecting.Lock()
	defer h.disconnecting.Unlock()
	announce := func(q *protocol.Disconnect) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.disconnect = q
		h.notify()
	}
	id := rand.Text()
	announce(&protocol.Disconnect{ID: id, Role: role})
	defer announce(nil)
	ctx, cancel := context.WithTimeout(ctx, protocol.Timeout+h.Patience)
	defer cancel()
	_ = wait.Until(ctx, 10*time.Millisecond, func() (done bool) {
		clients, unconfirmed, done = confirmations(id, append(h.Proxies(), known...))
		return done
	})
	return clients, unconfirmed
}

// confirmations believes the first entry of each proxy. done says that no other confirmation is to be expected.
func confirmations(id string, proxies []protocol.Proxy) (clients int, unconfirmed []string, done bool) {
	unconfirmed, done = []string{}, true
	seen := map[string]bool{}
	for _, p := range proxies {
		i := slices.IndexFunc(p.Disconnected, func(d protocol.Disconnect) bool { return d.ID == id })
		switch {
		case p.Pooler == nil || seen[p.ID]:
		case i >= 0:
			clients += p.Disconnected[i].Clients
		default:
			unconfirmed, done = append(unconfirmed, "proxy "+p.Label()+" does not answer: stop or restart it"), false
		}
		seen[p.ID] = true
	}
	return clients, unconfirmed, done
}
