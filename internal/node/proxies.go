package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/profile"
	"github.com/holdfast-db/holdfast/internal/node/proxyhub"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// maxProxyCredentials keeps the cluster state small. Any number of proxies can share one.
const maxProxyCredentials = 100

// proxyLink connects the proxy hub to the agent. It implements proxyhub.Source.
type proxyLink struct {
	*process.Process
	obs      *observe.Observations
	store    *store.Store
	inst     *instance.Instance
	identity *pki.LiveIdentity
	hub      *proxyhub.Hub
	blocked  func() bool // commits have long waited for standbys

	// What the hub was last told. Only the event loop uses these.
	version uint64
	open    bool
}

func newProxyLink(a *agent, identity *pki.LiveIdentity) *proxyLink {
	l := &proxyLink{Process: a.Process, obs: a.obs, store: a.store, inst: a.inst, identity: identity}
	l.blocked = func() bool { return a.status.CommitsBlocked() }
	l.hub = proxyhub.New(l, identity.ProxyServerTLS(), a.Log)
	l.hub.Patience = profile.Of(a.Config).Patience
	return l
}

// observe runs on the event loop after each step.
func (l *proxyLink) observe(v observe.Snapshot) {
	if open := v.AcceptsWrites(); open != l.open || v.ClusterState.Version != l.version {
		l.open, l.version = open, v.ClusterState.Version
		l.hub.Changed()
	}
}

func (l *proxyLink) State() cluster.ClusterState {
	return l.withPlatformToken(l.obs.Latest().ClusterState)
}

// withPlatformToken adds the credential of the platform's own proxies, which is not in Raft.
func (l *proxyLink) withPlatformToken(s cluster.ClusterState) cluster.ClusterState {
	if p, ok := l.Platform().(orchestrator.WithProxies); ok {
		if token := p.ProxyToken(); token != "" {
			s.Proxies = append(slices.Clip(s.Proxies), cluster.ProxyCredential{Name: "chart", TokenHash: protocol.HashToken(token)})
		}
	}
	return s
}

func (l *proxyLink) Read(ctx context.Context) (cluster.ClusterState, error) {
	ctx, cancel := context.WithTimeout(ctx, min(l.store.Timeout, protocol.Timeout/3))
	defer cancel()
	v, err := l.store.ReadValue(ctx)
	if err != nil {
		return cluster.ClusterState{}, err
	}
	c, _, err := store.Decode(v)
	return l.withPlatformToken(c.State), err
}

func (l *proxyLink) Logins(ctx context.Context) (*protocol.Logins, error) {
	roles, err := l.inst.PoolerRoles(ctx)
	out := &protocol.Logins{Verifiers: map[string]string{}, NoLogin: map[string]string{}, Excluded: map[string]string{}, LoginOf: map[string]string{}}
	for _, r := range roles {
		if r.LoginOf != "" {
			out.LoginOf[r.Name] = r.LoginOf
		}
		switch {
		case r.Excluded != "":
			out.Excluded[r.Name] = r.Excluded
		case r.CanLogin:
			out.Verifiers[r.Name] = r.Verifier
		default:
			out.NoLogin[r.Name] = r.Verifier
		}
	}
	return out, err
}

func (l *proxyLink) Rejects(from net.IP) bool { return l.inst != nil && l.inst.Rejects(from) }

func (l *proxyLink) Full(ctx context.Context) bool {
	if pg := l.obs.Latest().Postgres; l.inst == nil || !pg.Running {
		return false
	}
	free, err := l.inst.HasFreeConnection(ctx)
	return err != nil || !free
}

func (l *proxyLink) Transactions(ctx context.Context) []string {
	if pg := l.obs.Latest().Postgres; l.inst == nil || !pg.Running || pg.Replayed >= pg.End {
		return nil
	}
	addresses, _ := l.inst.LongTransactions(ctx) // without them, the proxy takes every session for idle
	return addresses
}

func (l *proxyLink) Update() protocol.Update {
	v := l.obs.Latest()
	u := protocol.Update{Members: l.Roster.Current(), Resolved: map[string]string{}}
	for _, h := range u.Members.Hosts {
		for _, address := range []string{h.Address, h.Postgres} {
			if to := l.Platform().Resolve(address); to != address {
				u.Resolved[address] = to
			}
		}
	}
	if !v.Known {
		return u
	}
	u.Term = protocol.Term{Generation: v.ClusterState.Membership.Generation, Epoch: uint64(v.ClusterState.Epoch)}
	u.TrustsLocal = l.inst != nil && l.inst.TrustsLocalTCP()
	if v.ClusterState.Electing() {
		return u
	}
	u.Primary = string(v.ClusterState.Primary.Node)
	u.Open = u.Primary == l.Config.Node && v.AcceptsWrites()
	if !u.Open {
		return u
	}
	local := api.Local{Postgres: v.Postgres, Alarms: l.obs.ActiveAlarms(), CommitsBlocked: l.blocked(), Unproven: l.inst.Unproven()}
	u.WritesFail = local.RefusesClients()
	u.ServerRoots, u.ReplayLag, u.Replayed = l.inst.ServerRoots(), map[string]int64{}, map[string]uint64{}
	for _, n := range v.ClusterState.Nodes {
		hb := l.obs.LastHeartbeat(n.ID)
		if n.Witness || hb.Replayed == 0 || time.Since(hb.At) > 2*l.Timing.Suspect {
			continue
		}
		u.ReplayLag[string(n.ID)] = max(int64(v.Postgres.End)-int64(hb.Replayed), 0)
		u.Replayed[string(n.ID)] = uint64(hb.Replayed)
		if hb.Healthy && !hb.Leading && !hb.NotStreaming && !hb.Draining && !n.Fenced && !n.Leaving && hb.Timeline == v.ClusterState.Timeline {
			u.Streaming = append(u.Streaming, string(n.ID))
		}
	}
	return u
}

// update changes the credentials in the cluster state.
func (l *proxyLink) update(ctx context.Context, change func([]cluster.ProxyCredential) ([]cluster.ProxyCredential, error)) ([]cluster.ProxyCredential, error) {
	state, err := l.store.Update(ctx, func(s *cluster.ClusterState) (err error) {
		s.Proxies, err = change(s.Proxies)
		return process.Refusal(err)
	})
	if err == nil {
		l.Tell(cluster.Applied{Version: state.Version, Epoch: state.Epoch})
	}
	return state.Proxies, err
}

// serveAdmin issues, revokes and lists credentials.
func (l *proxyLink) serveAdmin(ctx context.Context, q api.ProxyRequest) (out api.ProxyReply) {
	all, err := l.update(ctx, func(all []cluster.ProxyCredential) ([]cluster.ProxyCredential, error) { return changeProxies(all, q) })
	out.Reply = store.ReplyOf(err)
	if err != nil {
		return out
	}
	for _, c := range all {
		listed := slices.ContainsFunc(out.Credentials, func(other api.ProxyCredential) bool { return other.Name == c.Name })
		if !listed { // it has two tokens during a rotation
			out.Credentials = append(out.Credentials, api.ProxyCredential{Name: c.Name, Roles: c.Roles})
		}
	}
	for _, h := range l.Roster.Current().Hosts {
		out.Agents = append(out.Agents, h.Address)
	}
	out.Cluster, out.CA = l.Config.Cluster, string(l.identity.CAPEM())
	return out
}

// changeProxies returns the credentials after q. It is idempotent.
func changeProxies(all []cluster.ProxyCredential, q api.ProxyRequest) ([]cluster.ProxyCredential, error) {
	all = slices.DeleteFunc(slices.Clone(all), func(c cluster.ProxyCredential) bool { return c.Name == q.Revoke })
	if q.Issue == nil {
		return all, nil
	}
	if err := config.CheckProxyName(q.Issue.Name); err != nil {
		return nil, err
	}
	switch i := slices.IndexFunc(all, func(c cluster.ProxyCredential) bool { return c.Name == q.Issue.Name }); {
	case len(q.Issue.TokenHash) != len(protocol.HashToken("")) || q.Issue.TokenHash == protocol.HashToken(""):
		return nil, errors.New("the token is missing")
	case i >= 0 && all[i].TokenHash == q.Issue.TokenHash:
		return all, nil
	case i >= 0:
		return nil, fmt.Errorf("the credential %s exists: choose another name, or run `holdfast proxy revoke %[1]s` first", q.Issue.Name)
	case len(all) >= maxProxyCredentials:
		return nil, fmt.Errorf("the cluster has %d credentials: revoke one, or let several proxies share a file", len(all))
	}
	return append(all, *q.Issue), nil
}
