package api

import (
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// PathProxies takes a ProxyRequest on the admin socket.
const PathProxies = "/proxies"

// ProxyRequest issues or revokes a credential. An empty request only lists them.
type ProxyRequest struct {
	Issue  *cluster.ProxyCredential `json:"issue,omitempty"`
	Revoke string                   `json:"revoke,omitempty"`
}

// ProxyReply has the credentials after a ProxyRequest, and what a proxy needs besides its token.
type ProxyReply struct {
	Reply
	Credentials []ProxyCredential `json:"credentials"`
	Cluster     string            `json:"cluster"`
	Agents      []string          `json:"agents"`
	CA          string            `json:"ca"`
}

// PathDisconnect takes a DisconnectRequest on the admin socket.
const PathDisconnect = "/proxies/disconnect"

// DisconnectRequest ends a role's sessions on all proxies and members.
type DisconnectRequest struct {
	Role string `json:"role"`
}

// DisconnectReply is the outcome of a DisconnectRequest.
type DisconnectReply struct {
	Role        string   `json:"role"`
	KnownRole   bool     `json:"known_role"`
	Pooled      int      `json:"pooled"`      // clients of pooled ports
	Sessions    int      `json:"sessions"`    // in Postgres
	Unconfirmed []string `json:"unconfirmed"` // where the role may still be connected, and why
}

// ProxyCredential is a cluster.ProxyCredential without the token's hash.
type ProxyCredential struct {
	Name  string   `json:"name"`
	Roles []string `json:"roles,omitempty"`
}

// describeProxies lists each proxy by its newest report to any member.
func (s *Status) describeProxies(answers []*Local) {
	for _, l := range answers {
		if l == nil {
			continue
		}
		for _, p := range l.Proxies {
			i := slices.IndexFunc(s.Proxies, func(q protocol.Proxy) bool {
				return q.ID == p.ID || q.Label() == p.Label() && (!q.Connected || !p.Connected)
			})
			if i < 0 {
				s.Proxies = append(s.Proxies, p)
			} else if old := s.Proxies[i]; p.Connected && !old.Connected || p.Connected == old.Connected && p.LastSeen.After(old.LastSeen) {
				s.Proxies[i] = p
			}
		}
	}
	slices.SortStableFunc(s.Proxies, func(a, b protocol.Proxy) int { return strings.Compare(a.Label(), b.Label()) })
}
