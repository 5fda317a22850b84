package admin

import (
	"context"
	"errors"
	"io"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// Tunnel connects to a service of a member, through this host's agent.
func (c Client) Tunnel(ctx context.Context, node cluster.NodeID, service api.Service) (io.ReadWriteCloser, error) {
	conn, err := transport.Upgrade(ctx, &http.Client{Transport: &http.Transport{DialContext: c.dial}}, node, "http://agent"+api.TunnelPath(node, service))
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, errTooOld
	}
	return conn, err
}
