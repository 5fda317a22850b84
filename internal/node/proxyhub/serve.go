package proxyhub

import (
	"cmp"
	"context"
	"crypto/subtle"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// maxHandshakes bounds the connections that have not authenticated yet.
	maxHandshakes = 128
	// confirmRetry is the pause between linearizable reads for a new connection.
	confirmRetry = 100 * time.Millisecond
	// loginsInterval is how often the primary looks for changed roles and passwords.
	loginsInterval = 500 * time.Millisecond
)

// Serve accepts proxies until ctx ends and l is closed.
func (h *Hub) Serve(ctx context.Context, l net.Listener) {
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { h.poll(ctx) })
	handshakes := make(chan struct{}, maxHandshakes)
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		select {
		case handshakes <- struct{}{}:
			all.Go(func() { h.serve(ctx, c, sync.OnceFunc(func() { <-handshakes })) })
		default:
			_ = c.Close()
		}
	}
}

// stream is one proxy's connection.
type stream struct {
	*Hub
	conn      *tls.Conn
	member    cluster.Identity // if the proxy has a certificate
	tokenHash string
	pooled    bool

	// confirmed is from a read that began after the proxy connected. Until there is one, the agent
	// may be a deposed primary that does not know it yet, and may not know the newest credentials.
	confirmed  cluster.ClusterState
	sentLogins *protocol.Logins
}

func (h *Hub) serve(ctx context.Context, raw net.Conn, authenticated func()) {
	defer authenticated()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = raw.Close() })
	s := &stream{Hub: h, conn: tls.Server(raw, h.tls)}
	_ = raw.SetDeadline(time.Now().Add(protocol.Timeout))
	lines := protocol.Lines(s.conn, protocol.MaxReport)
	hello, err := protocol.Read[protocol.Hello](lines)
	if err != nil {
		h.log.Debug("proxy handshake failed", "from", raw.RemoteAddr(), "error", err)
		return
	}
	s.tokenHash, s.pooled = protocol.HashToken(hello.Token), hello.Report.Pooler != nil
	if certs := s.conn.ConnectionState().PeerCertificates; len(certs) > 0 {
		s.member = cluster.Identity{Name: cluster.NodeID(certs[0].Subject.CommonName), ID: certs[0].Subject.SerialNumber}
	}
	s.confirm(ctx)
	u, credential := s.next()
	if hello.Protocol != protocol.Version {
		u = protocol.Update{Protocol: protocol.Version, Refusal: &protocol.Refusal{
			Text: fmt.Sprintf("the agent speaks protocol %d and the proxy %d: run the same version of holdfast on both", protocol.Version, hello.Protocol)}}
	}
	var e *entry
	if u.Refusal == nil && hello.List {
		u.Proxies = slices.DeleteFunc(h.Proxies(), func(p protocol.Proxy) bool { return p.Name != credential.Name })
	} else if u.Refusal == nil {
		if e = h.register(credential.Name, printable(hello.Report)); e == nil {
			u = protocol.Update{Protocol: protocol.Version, Refusal: &protocol.Refusal{Text: fmt.Sprintf("the agent already serves %d proxies", maxProxies)}}
		}
	}
	if e == nil {
		_ = s.send(u)
		return
	}
	authenticated()
	var reader sync.WaitGroup
	reader.Go(func() {
		defer cancel()
		for {
			_ = raw.SetReadDeadline(time.Now().Add(protocol.Timeout))
			r, err := protocol.Read[protocol.Report](lines)
			if err != nil {
				return
			}
			h.record(e, printable(r))
		}
	})
	revoked := s.push(ctx)
	cancel()
	reader.Wait()
	h.unregister(e, revoked)
}

// printable keeps a proxy's text from controlling the terminal that shows the status.
func printable(r protocol.Report) protocol.Report {
	fields := []*string{&r.ID, &r.Host, &r.Version, &r.Listen, &r.ReadListen, &r.DirectListen, &r.Primary, &r.Problem, &r.TokenID}
	if r.Pooler != nil {
		fields = append(fields, &r.Pooler.Version)
	}
	for i := range r.Refusals {
		fields = append(fields, &r.Refusals[i])
	}
	for i := range r.Trusts {
		fields = append(fields, &r.Trusts[i])
	}
	for i := range r.Agents {
		fields = append(fields, &r.Agents[i])
	}
	for _, f := range fields {
		*f = strings.Map(func(c rune) rune {
			if !unicode.IsPrint(c) {
				return -1
			}
			return c
		}, *f)
	}
	return r
}

func (s *stream) confirm(ctx context.Context) {
	if state, err := s.source.Read(ctx); err == nil {
		s.confirmed = state
	}
}

// push sends the newest state after each change and heartbeat, until the connection fails or the
// credential is revoked.
func (s *stream) push(ctx context.Context) (revoked bool) {
	for {
		s.mu.Lock()
		changed := s.changed
		s.mu.Unlock()
		u, credential := s.next()
		if from, ok := s.conn.RemoteAddr().(*net.TCPAddr); ok && u.Refusal == nil && s.source.Rejects(from.IP) {
			u.Rejects = from.IP.String()
		}
		if u.Open && s.pooled {
			u.Logins = s.newLogins(credential.Roles)
		}
		if err := s.send(u); err != nil || u.Refusal != nil {
			return u.Refusal != nil
		}
		delay := protocol.Heartbeat
		if s.confirmed.Version == 0 {
			delay = confirmRetry
		}
		select {
		case <-ctx.Done():
			return false
		case <-changed:
		case <-time.After(delay):
		}
		if s.confirmed.Version == 0 {
			s.confirm(ctx)
		}
	}
}

func (s *stream) send(u protocol.Update) error {
	_ = s.conn.SetWriteDeadline(time.Now().Add(protocol.Timeout))
	return json.NewEncoder(s.conn).Encode(u)
}

// next returns the update to send now, which is a refusal unless the proxy has a valid credential.
func (s *stream) next() (protocol.Update, cluster.ProxyCredential) {
	s.mu.Lock()
	drain, full, disconnect, transactions := s.drain, s.full, s.disconnect, s.transactions // first: once a drain has ended, the update must show why
	pools := 0
	for _, e := range s.proxies {
		if e.conns > 0 && e.Pooler != nil {
			pools++
		}
	}
	s.mu.Unlock()
	state, u := s.source.State(), s.source.Update()
	u.Protocol, u.Drain, u.Full, u.Disconnect, u.Pools = protocol.Version, drain, full, disconnect, pools
	u.Transactions = transactions
	confirmed := s.confirmed.Version != 0
	if s.confirmed.Version > state.Version {
		state = s.confirmed
	}
	if latest := (protocol.Term{Generation: state.Membership.Generation, Epoch: uint64(state.Epoch)}); !confirmed || latest.After(u.Term) {
		u.Open = false
	}
	refusal := protocol.Refusal{Final: confirmed, Text: "this credential is revoked, or from another cluster: run `holdfast proxy issue NAME` on a member for a new one"}
	if s.member.Name != "" {
		if u.Members.Admits(s.member) || state.Membership.Admits(s.member) {
			return u, cluster.ProxyCredential{Name: string(s.member.Name)}
		}
		refusal.Final = confirmed && slices.Contains(state.Membership.Removed, s.member)
		refusal.Text = fmt.Sprintf("%s is not a member of the cluster: run the proxy with a file from `holdfast proxy issue NAME`", s.member.Name)
	}
	for _, c := range state.Proxies {
		if subtle.ConstantTimeCompare([]byte(c.TokenHash), []byte(s.tokenHash)) == 1 {
			return u, c
		}
	}
	if !confirmed {
		refusal.Text = "the agent cannot check the credential without a Raft majority"
	}
	return protocol.Update{Protocol: protocol.Version, Refusal: &refusal, Term: u.Term}, cluster.ProxyCredential{}
}

// newLogins returns the verifiers for these roles, or for all, unless the proxy has them already.
func (s *stream) newLogins(roles []string) *protocol.Logins {
	s.mu.Lock()
	all := s.logins
	s.mu.Unlock()
	if all == nil || all == s.sentLogins {
		return nil
	}
	s.sentLogins = all
	allowed := &protocol.Logins{Verifiers: maps.Clone(all.Verifiers), NoLogin: maps.Clone(all.NoLogin), Excluded: maps.Clone(all.Excluded)}
	for _, byRole := range []map[string]string{allowed.Verifiers, allowed.NoLogin, allowed.Excluded} {
		maps.DeleteFunc(byRole, func(role, _ string) bool {
			return len(roles) > 0 && !slices.Contains(roles, role) && !slices.Contains(roles, cmp.Or(all.LoginOf[role], role))
		})
	}
	return allowed
}

func sameLogins(a, b *protocol.Logins) bool {
	return a != nil && b != nil && maps.Equal(a.Verifiers, b.Verifiers) && maps.Equal(a.NoLogin, b.NoLogin) && maps.Equal(a.Excluded, b.Excluded) && maps.Equal(a.LoginOf, b.LoginOf)
}

// checkFull counts the connections of the primary while there is a proxy, and those of a standby while
// one has a read port. A proxy cannot see a refusal under TLS, or before a client comes.
func (h *Hub) checkFull(ctx context.Context) {
	full := slices.ContainsFunc(h.Proxies(), func(p protocol.Proxy) bool { return p.Connected && (p.ReadListen != "" || h.source.Update().Open) }) && h.source.Full(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	if full != h.full {
		h.full = full
		h.notify()
	}
}

// checkTransactions tells the read ports which sessions are inside a transaction, which TLS hides from them.
func (h *Hub) checkTransactions(ctx context.Context) {
	var open []string
	if slices.ContainsFunc(h.Proxies(), func(p protocol.Proxy) bool { return p.Connected && p.ReadListen != "" }) {
		open = h.source.Transactions(ctx)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Equal(open, h.transactions) {
		h.transactions = open
		h.notify()
	}
}

func (h *Hub) hasPooler() bool {
	return slices.ContainsFunc(h.Proxies(), func(p protocol.Proxy) bool { return p.Connected && p.Pooler != nil })
}

// AwaitLogin returns once the poolers are being sent this verifier for a login, or none if it is empty.
// It gives up after protocol.Timeout.
func (h *Hub) AwaitLogin(ctx context.Context, login, verifier string) {
	if !h.hasPooler() {
		return
	}
	wait.Signal(h.wakeLogins)
	ctx, cancel := context.WithTimeout(ctx, protocol.Timeout)
	defer cancel()
	_ = wait.Until(ctx, 10*time.Millisecond, func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		return h.logins != nil && (h.logins.Verifiers[login] == verifier || h.logins.Excluded[login] != "")
	})
}

// poll reads the roles while this node is the primary and a proxy pools, and runs the two checks.
func (h *Hub) poll(ctx context.Context) {
	for failing := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-h.wakeLogins:
		case <-time.After(pulse.Next(time.Now(), loginsInterval)):
		}
		h.checkFull(ctx)
		h.checkTransactions(ctx)
		var next *protocol.Logins
		if h.hasPooler() && h.source.Update().Open {
			logins, err := h.source.Logins(ctx)
			if err != nil && !failing {
				h.log.Warn("cannot read the roles for the proxies' poolers", "error", err)
			}
			if failing = err != nil; failing {
				continue
			}
			next = logins
		}
		h.mu.Lock()
		if !sameLogins(next, h.logins) {
			h.logins = next
			if next != nil {
				h.notify()
			}
		}
		h.mu.Unlock()
	}
}
