package proxy

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	redialMin = 25 * time.Millisecond
	redialMax = 400 * time.Millisecond
	// seedInterval is the pause between visits to an address that is not a member's.
	seedInterval = 2 * time.Second
)

var errVisited = errors.New("not a member's address")

// watchAgents keeps one watcher per member. It also tries the configured addresses while no member
// answers, in case all members were replaced while the proxy was down.
func (p *proxy) watchAgents(ctx context.Context) {
	watchers := map[string]context.CancelFunc{}
	var all sync.WaitGroup
	defer all.Wait()
	for ctx.Err() == nil {
		top, changed := p.router.view()
		want := p.addresses(top)
		for address, stop := range watchers {
			if !slices.Contains(want, address) {
				stop()
				delete(watchers, address)
			}
		}
		for _, address := range want {
			if watchers[address] == nil {
				each, stop := context.WithCancel(ctx)
				watchers[address] = stop
				all.Go(func() { p.watch(each, address) })
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}

func (p *proxy) addresses(top topology) []string {
	all := slices.Clone(p.o.Config.Agents)
	for _, h := range top.members.Hosts {
		all = append(all, h.Address)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// isSeed reports whether address is known not to be a member's.
func isSeed(top topology, address string) bool {
	return len(top.members.Hosts) > 0 && !slices.ContainsFunc(top.members.Hosts, func(h cluster.Host) bool { return h.Address == address })
}

// watch reconnects to one agent until ctx ends.
func (p *proxy) watch(ctx context.Context, address string) {
	defer p.router.forget(address)
	logged := false
	for delay := redialMin; wait.Sleep(ctx, delay-redialMin); delay = min(2*delay, redialMax) {
		if s := p.router.state(); isSeed(s.top, address) && len(s.connected) > 0 {
			p.router.forget(address)
			_ = wait.Sleep(ctx, seedInterval)
			continue
		}
		heard, err := p.follow(ctx, address)
		if heard {
			logged, delay = false, redialMin
		}
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, errVisited) {
			p.router.forget(address)
			_ = wait.Sleep(ctx, redialMax)
			continue
		}
		p.router.disconnected(address, err)
		if !logged {
			p.log.Warn("cannot use agent", "address", address, "error", err)
			logged = true
		}
	}
}

// follow applies an agent's updates until the connection fails. heard reports whether one was applied.
func (p *proxy) follow(ctx context.Context, address string) (heard bool, err error) {
	token := p.credential.Load().Token
	conn, err := p.dialAgent(ctx, address)
	if err != nil {
		return false, err
	}
	subject := conn.ConnectionState().PeerCertificates[0].Subject
	from := cluster.Identity{Name: cluster.NodeID(subject.CommonName), ID: subject.SerialNumber}
	sending, stop := context.WithCancel(ctx)
	var sender sync.WaitGroup
	defer sender.Wait()
	defer stop()
	sender.Go(func() { p.sendReports(sending, conn, token) })

	for lines := protocol.Lines(conn, protocol.MaxUpdate); ; heard = true {
		_ = conn.SetReadDeadline(time.Now().Add(protocol.Timeout))
		u, err := protocol.Read[protocol.Update](lines)
		switch {
		case err != nil:
			return heard, cause(err)
		case u.Refusal != nil && token != p.credential.Load().Token:
			return heard, errors.New("the token was replaced")
		case u.Refusal != nil:
			return heard, p.refused(from, u)
		case u.Protocol != protocol.Version:
			return heard, fmt.Errorf("the agent speaks protocol %d and this proxy %d: run the same version of holdfast on both", u.Protocol, protocol.Version)
		}
		err = p.router.update(address, from, u)
		if _, stale := errors.AsType[staleError](err); err != nil && !stale { // a stale agent soon catches up
			return heard, err
		}
		top, _ := p.router.view()
		if isSeed(top, address) {
			return heard, errVisited
		}
		if p.pool != nil && u.Term == top.term && string(from.Name) == top.primary {
			p.pool.SetPools(u.Pools)
			if u.Logins != nil {
				p.pool.SetLogins(u.Logins)
				p.router.poke()
			}
		}
		p.disconnect(u.Disconnect)
	}
}

// refused ends the proxy if its credential is revoked. An agent of an earlier term cannot know that.
func (p *proxy) refused(from cluster.Identity, u protocol.Update) error {
	if top, _ := p.router.view(); u.Refusal.Final && !slices.Contains(top.members.Removed, from) && !top.term.After(u.Term) {
		p.fail(fmt.Errorf("%w by %s: %s", ErrRefused, from.Name, u.Refusal.Text))
	}
	return errors.New(u.Refusal.Text)
}

// sendReports writes the hello and the reports, and closes conn when ctx ends.
func (p *proxy) sendReports(ctx context.Context, conn *tls.Conn, token string) {
	defer conn.NetConn().Close() //nolint:errcheck // also ends the reader
	out := json.NewEncoder(conn)
	_ = conn.SetWriteDeadline(time.Now().Add(protocol.Timeout))
	_, changed := p.router.view()
	err := out.Encode(protocol.Hello{Protocol: protocol.Version, Token: token, Report: p.report()})
	for err == nil {
		select {
		case <-changed:
		case <-time.After(protocol.Heartbeat):
		case <-ctx.Done():
			if report := p.report(); p.leaving.Load() {
				report.Leaving = true
				_ = conn.SetWriteDeadline(time.Now().Add(redialMax))
				_ = out.Encode(report)
			}
			return
		}
		_, changed = p.router.view()
		_ = conn.SetWriteDeadline(time.Now().Add(protocol.Timeout))
		err = out.Encode(p.report())
	}
}

// dialAgent prefers the IP that the agents gave. Once all of them have moved, only DNS knows where to.
func (p *proxy) dialAgent(ctx context.Context, address string) (*tls.Conn, error) {
	top, _ := p.router.view()
	known := top.resolve(address)
	conn, err := p.dialAgentAt(ctx, known)
	if err != nil && known != address && len(p.router.state().connected) == 0 {
		return p.dialAgentAt(ctx, address)
	}
	return conn, err
}

func (p *proxy) dialAgentAt(ctx context.Context, address string) (*tls.Conn, error) {
	conf, err := p.agentTLS()
	if err != nil {
		return nil, err
	}
	conn, err := dialTLS(ctx, address, conf)
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return nil, fmt.Errorf("%w; is this file for another cluster, or is a clock wrong?", err)
	}
	return conn, cause(err)
}

// Running asks the agents which proxies use a credential.
func Running(ctx context.Context, c *config.Proxy, conf *tls.Config) (all []protocol.Proxy) {
	lists := make([][]protocol.Proxy, len(c.Agents))
	var asking sync.WaitGroup
	for i, address := range c.Agents {
		asking.Go(func() {
			conn, err := dialTLS(ctx, address, conf)
			if err != nil {
				return
			}
			defer conn.NetConn().Close() //nolint:errcheck // the answer has been read
			_ = conn.SetDeadline(time.Now().Add(protocol.Timeout))
			_ = json.NewEncoder(conn).Encode(protocol.Hello{Protocol: protocol.Version, Token: c.Token, List: true})
			u, _ := protocol.Read[protocol.Update](protocol.Lines(conn, protocol.MaxUpdate))
			lists[i] = u.Proxies
		})
	}
	asking.Wait()
	return slices.Concat(lists...)
}

func dialTLS(ctx context.Context, address string, conf *tls.Config) (*tls.Conn, error) {
	raw, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, protocol.Timeout)
	defer cancel()
	conn := tls.Client(raw, conf)
	if _, err = raw.Write([]byte{protocol.Connection}); err == nil {
		err = conn.HandshakeContext(ctx)
	}
	if err != nil {
		_ = raw.Close()
		return nil, err
	}
	return conn, nil
}

// cause strips the addresses from a network error, because the messages name them already.
func cause(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Err
	}
	if errors.Is(err, io.EOF) {
		return errors.New("connection closed")
	}
	return err
}
