package admin

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// Proxies changes or lists the proxy credentials. After any error but a RefusedError the outcome is unknown.
func (c Client) Proxies(ctx context.Context, q api.ProxyRequest) (api.ProxyReply, error) {
	var r api.ProxyReply
	switch err := c.Call(ctx, http.MethodPost, api.PathProxies, q, &r); {
	case err != nil:
		return r, err
	case r.Unknown:
		return r, errors.New(r.Text)
	case !r.OK:
		return r, &RefusedError{r.Text}
	}
	return r, nil
}

// IssueProxy creates a credential. The agents only ever store the token's hash.
func (c Client) IssueProxy(ctx context.Context, name string, roles []string) (*config.Proxy, error) {
	p := config.DefaultProxy()
	p.Token = config.ProxyTokenPrefix + rand.Text()
	r, err := c.Proxies(ctx, api.ProxyRequest{Issue: &cluster.ProxyCredential{Name: name, TokenHash: protocol.HashToken(p.Token), Roles: roles}})
	p.Cluster, p.Agents, p.CA = r.Cluster, r.Agents, r.CA
	return p, err
}
