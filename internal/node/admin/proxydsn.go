package admin

import (
	"context"
	"net"
	"slices"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/dsn"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// ProxyAddress returns where clients reach one of a proxy's listen addresses.
func ProxyAddress(p protocol.Proxy, listen string) string {
	if host, port, _ := net.SplitHostPort(listen); net.ParseIP(host).IsUnspecified() {
		return net.JoinHostPort(p.Host, port)
	}
	return listen
}

// DescribePort gives settings that suit every proxy whose main port has the same number.
func DescribePort(address string, running []protocol.Proxy) *dsn.Proxy {
	_, port, _ := net.SplitHostPort(address)
	out := &dsn.Proxy{Address: address}
	for _, p := range running {
		if _, main, _ := net.SplitHostPort(p.Listen); main == port && p.Pooler != nil {
			out.PreparedStatements = p.Pooler.PreparedStatements && (out.PreparedStatements || !out.Pooled)
			out.Isolated = p.Pooler.Isolated && (out.Isolated || !out.Pooled)
			out.ChannelBinding = p.Pooler.ChannelBinding && (out.ChannelBinding || !out.Pooled)
			out.Pooled = true
		}
	}
	return out
}

// proxiesFor returns the running proxies, without the pools whose credential is for other roles.
func (c Client) proxiesFor(ctx context.Context, s api.Status, a Access) []protocol.Proxy {
	if len(s.Proxies) == 0 {
		return nil
	}
	issued, _ := c.Proxies(ctx, api.ProxyRequest{}) // the password must be shown after an error too
	return slices.DeleteFunc(slices.Clone(s.Proxies), func(p protocol.Proxy) bool {
		forOthers := slices.ContainsFunc(issued.Credentials, func(cred api.ProxyCredential) bool {
			return cred.Name == p.Name && len(cred.Roles) > 0 && !slices.Contains(cred.Roles, a.Role) && !slices.Contains(cred.Roles, a.Login)
		})
		return !p.Connected || p.Pooler != nil && forOthers
	})
}
