package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/proxyhub"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const patience = time.Minute

// member has the agent's real hub, a scripted view of the cluster, and in place of Postgres a server
// that sends its name and then echoes. e2e/proxy has the tests with real clusters.
type member struct {
	name     string
	bed      *testbed
	hub      *proxyhub.Hub
	server   net.Listener
	received atomic.Int64 // bytes

	mu       sync.Mutex
	epoch    uint64
	primary  string
	isolated bool // it has no Raft majority
}

type testbed struct {
	t       *testing.T
	ca      *pki.Authority
	members cluster.Membership
	a, b    *member
	options Options
}

func (m *member) State() cluster.ClusterState {
	m.mu.Lock()
	defer m.mu.Unlock()
	return cluster.ClusterState{Version: 1, Epoch: cluster.Epoch(m.epoch), Proxies: []cluster.ProxyCredential{{Name: "web", TokenHash: protocol.HashToken("token")}}}
}

func (m *member) Read(context.Context) (cluster.ClusterState, error) {
	state := m.State()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.isolated {
		return cluster.ClusterState{}, errors.New("no quorum")
	}
	return state, nil
}

func (m *member) Update() protocol.Update {
	m.mu.Lock()
	defer m.mu.Unlock()
	return protocol.Update{Term: protocol.Term{Epoch: m.epoch}, Primary: m.primary, Open: m.primary == m.name, Members: m.bed.members}
}

func (m *member) Logins(context.Context) (*protocol.Logins, error) { return &protocol.Logins{}, nil }

func (m *member) Rejects(net.IP) bool { return false }

func (m *member) Transactions(context.Context) []string { return nil }

func (m *member) Full(context.Context) bool { return false }

func (m *member) believe(epoch uint64, primary string) {
	m.mu.Lock()
	m.epoch, m.primary = epoch, primary
	m.mu.Unlock()
	m.hub.Changed()
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (b *testbed) listen() net.Listener {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	b.t.Cleanup(func() { _ = l.Close() })
	return l
}

func serveEach(l net.Listener, serve func(net.Conn)) {
	for c, err := l.Accept(); err == nil; c, err = l.Accept() {
		go func() { defer c.Close(); serve(c) }() //nolint:errcheck // a test's
	}
}

func (b *testbed) identity(name string) *pki.LiveIdentity {
	return must(pki.NewLiveIdentity("", must(b.ca.Issue(name, time.Now(), time.Hour))))
}

func (b *testbed) add(name string) *member {
	m, server, mux := &member{name: name, bed: b, epoch: 1, primary: "a"}, b.listen(), transport.NewMux(b.listen())
	b.t.Cleanup(func() { _ = mux.Close() })
	m.server = server
	m.hub = proxyhub.New(m, b.identity(name).ProxyServerTLS(), slog.New(slog.DiscardHandler))
	b.members.Hosts = append(b.members.Hosts, cluster.Host{Identity: cluster.Identity{Name: cluster.NodeID(name)}, Address: mux.Addr().String(), Postgres: server.Addr().String()})
	b.options.Config.Agents = append(b.options.Config.Agents, mux.Addr().String())
	go m.hub.Serve(b.t.Context(), mux.Listen(transport.Proxies))
	go serveEach(server, func(c net.Conn) {
		_, _ = c.Write([]byte(name))
		for buffer := make([]byte, 4096); ; {
			n, err := c.Read(buffer)
			m.received.Add(int64(n))
			_, _ = c.Write(buffer[:n])
			if err != nil {
				return
			}
		}
	})
	return m
}

func newTestbed(t *testing.T) *testbed {
	b := &testbed{t: t, ca: must(pki.NewAuthority("test", time.Now(), time.Hour))}
	c := config.DefaultProxy()
	c.Token, c.Listen = "token", fmt.Sprint("127.0.0.1:", testenv.Port(t))
	b.options = Options{Config: c, StateFile: filepath.Join(t.TempDir(), "state.json"), Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		TLS: func() (*tls.Config, error) { return pki.ProxyClientTLS(b.ca.CertPEM) }}
	b.a, b.b = b.add("a"), b.add("b")
	return b
}

// start returns once both agents are heard.
func (b *testbed) start() (stop func()) {
	// An earlier proxy that still shows as connected would be taken for this one.
	gone, giveUp := context.WithTimeout(b.t.Context(), patience)
	defer giveUp()
	if wait.Until(gone, time.Millisecond, func() bool {
		return !slices.ContainsFunc(slices.Concat(b.a.hub.Proxies(), b.b.hub.Proxies()), func(p protocol.Proxy) bool { return p.Connected })
	}) != nil {
		b.t.Fatal("the earlier proxy is still connected")
	}
	ctx, cancel := context.WithCancel(b.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := Run(ctx, b.options); err != nil {
			b.t.Error(err)
		}
	})
	stop = func() { cancel(); running.Wait() }
	b.t.Cleanup(stop)
	for _, m := range []*member{b.a, b.b} {
		b.await(m, func(p protocol.Proxy) bool { return p.Connected && p.Epoch > 0 })
	}
	return stop
}

func (b *testbed) await(m *member, ok func(protocol.Proxy) bool) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), patience)
	defer cancel()
	if wait.Until(ctx, time.Millisecond, func() bool { all := m.hub.Proxies(); return len(all) == 1 && ok(all[0]) }) != nil {
		b.t.Fatalf("%s has %+v", m.name, m.hub.Proxies())
	}
}

func (b *testbed) dial(first []byte) net.Conn {
	c := must(net.Dial("tcp", b.options.Config.Listen))
	b.t.Cleanup(func() { _ = c.Close() })
	_ = c.SetDeadline(time.Now().Add(patience))
	must(c.Write(first))
	return c
}

func (b *testbed) expect(c net.Conn, server string) {
	b.t.Helper()
	want := server + string(sslRequest())
	got := make([]byte, len(want))
	if _, err := io.ReadFull(c, got); string(got) != want {
		b.t.Fatalf("want %q, got %q, %v", want, got, err)
	}
}

// refusal returns the error that a real driver gets.
func (b *testbed) refusal(sslmode string) *pgconn.PgError {
	b.t.Helper()
	_, err := pgconn.Connect(b.t.Context(), "postgres://app@"+b.options.Config.Listen+"/app?sslmode="+sslmode)
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		b.t.Fatalf("no refusal: %v", err)
	}
	return e
}

func TestFailoverResetsHoldsAndNeverReplays(t *testing.T) {
	t.Parallel()
	b := newTestbed(t)
	stop := b.start()
	old := b.dial(sslRequest())
	b.expect(old, "a")

	b.b.believe(2, "") // a is frozen, and goes on claiming to be the primary
	if _, err := old.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("a session on the deposed primary: %v", err)
	}
	held, gone := b.dial(sslRequest()), b.dial(sslRequest())
	b.await(b.b, func(p protocol.Proxy) bool { return p.Waiting == 2 })
	_ = gone.Close()
	b.await(b.b, func(p protocol.Proxy) bool { return p.Waiting == 1 })
	b.b.believe(2, "b")
	b.expect(held, "b")
	if a, b := b.a.received.Load(), b.b.received.Load(); a != 8 || b != 8 {
		t.Errorf("a received %d bytes and b %d; want one packet each", a, b)
	}

	stop()
	b.b.believe(1, "a") // the only agents in reach are behind
	b.options.Config.HoldTimeout = "1s"
	b.start()
	if e := b.refusal("require"); e.Code != cannotConnectNow || !strings.Contains(e.Message, "has seen epoch 2") {
		t.Errorf("after a restart: %v", e)
	}
}

func TestClusterThatWentBackIsNamed(t *testing.T) {
	t.Parallel()
	b := newTestbed(t)
	b.start()
	b.b.believe(2, "b")
	b.expect(b.dial(sslRequest()), "b")
	b.b.believe(1, "a")
	b.await(b.b, func(p protocol.Proxy) bool { return strings.Contains(p.Problem, "has seen epoch 2; if the cluster") })
}

func TestPrimaryWithoutMajorityIsNotBelieved(t *testing.T) {
	t.Parallel()
	b := newTestbed(t)
	b.a.isolated = true
	b.start()
	held := b.dial(sslRequest())
	b.await(b.a, func(p protocol.Proxy) bool { return p.Waiting == 1 })
	b.a.mu.Lock()
	b.a.isolated = false
	b.a.mu.Unlock()
	b.expect(held, "a")
}

func TestDrainHoldsNewConnectionsOnly(t *testing.T) {
	t.Parallel()
	b := newTestbed(t)
	b.start()
	session := b.dial(sslRequest())
	b.expect(session, "a")
	end, _, err := b.a.hub.Drain(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	b.await(b.a, func(p protocol.Proxy) bool { return p.Drained != 0 })
	held := b.dial(sslRequest())
	b.await(b.a, func(p protocol.Proxy) bool { return p.Waiting == 1 })
	must(session.Write(sslRequest()))
	b.expect(session, "")
	end()
	b.expect(held, "a")
}

func TestIdleProxyNoticesAClosedPort(t *testing.T) {
	t.Parallel()
	b := newTestbed(t)
	_ = b.a.server.Close()
	b.start()
	b.await(b.a, func(p protocol.Proxy) bool { return strings.HasPrefix(p.Problem, "cannot connect to a") })
}

func TestRefusals(t *testing.T) {
	defer func(d time.Duration) { startupTimeout = d }(startupTimeout)
	b := newTestbed(t)
	b.options.Config.MaxConnections, b.options.Config.MaxWaiting = 2, 1
	b.a.believe(2, "")
	stop := b.start()
	for _, garbage := range []string{"GET / HT", "\x00\x00\x00\x04\x00\x03\x00\x00", "\x7f\xff\xff\xff\x00\x03\x00\x00", "\x00\x00\x00\x08\x00\x02\x00\x00"} {
		if reply, _ := io.ReadAll(b.dial([]byte(garbage))); !strings.Contains(string(reply), protocolViolation) {
			t.Errorf("%q: %q", garbage, reply)
		}
	}
	first := b.dial(sslRequest())
	b.await(b.a, func(p protocol.Proxy) bool { return p.Waiting == 1 })
	if e := b.refusal("require"); e.Code != cannotConnectNow || !strings.Contains(e.Message, "epoch 2 has no primary") {
		t.Error(e)
	}
	b.a.believe(2, "a")
	b.expect(first, "a")
	b.await(b.a, func(p protocol.Proxy) bool { return p.Waiting == 0 })
	b.expect(b.dial(sslRequest()), "a")
	for _, mode := range []string{"disable", "require"} {
		if e := b.refusal(mode); e.Code != tooManyConnections {
			t.Error(e)
		}
	}

	stop()
	startupTimeout = 50 * time.Millisecond
	defer b.start()()
	for _, part := range []string{"", "\x00\x00\x00\x20\x00\x03\x00\x00user"} {
		if reply, _ := io.ReadAll(b.dial([]byte(part))); !strings.Contains(string(reply), "no startup packet") {
			t.Errorf("%q: %q", part, reply)
		}
	}
}

func TestWrongTokenEndsTheProxy(t *testing.T) {
	t.Parallel()
	b := newTestbed(t)
	for _, token := range []string{"", "other"} {
		b.options.Config.Token = token
		if err := Run(t.Context(), b.options); !errors.Is(err, ErrRefused) || len(b.a.hub.Proxies()) > 0 {
			t.Errorf("token %q: %v", token, err)
		}
	}
}
