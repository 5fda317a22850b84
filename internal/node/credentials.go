package node

import (
	"context"
	"fmt"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// credentials fetches replication certificates from other members.
type credentials struct {
	client *transport.Client

	mu   sync.Mutex
	last map[cluster.NodeID]certs.Credential
}

// get returns the certificate for streaming from a member, or the previous one if it does not answer.
func (a *credentials) get(ctx context.Context, of cluster.NodeID) (certs.Credential, error) {
	ctx, cancel := context.WithTimeout(ctx, store.PeerTimeout)
	defer cancel()
	var c certs.Credential
	err := a.client.Post(ctx, of, transport.PathCredential, struct{}{}, &c)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err == nil {
		if a.last == nil {
			a.last = map[cluster.NodeID]certs.Credential{}
		}
		a.last[of] = c
		return c, nil
	}
	if c, ok := a.last[of]; ok {
		return c, nil
	}
	return c, fmt.Errorf("ask %s for a replication certificate: %w", of, err)
}
