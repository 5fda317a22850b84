package transport

import (
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// oneWay starts a and b on 127.0.0.1. The address that a has for b refuses connections.
func oneWay(t *testing.T, hostOfB string, bCallsBack bool) (a, b *host, addressOfB string) {
	t.Helper()
	ca, la, lb, closed := authority(t), listen(t), listen(t), listen(t)
	if err := closed.Close(); err != nil {
		t.Fatal(err)
	}
	addresses := map[cluster.NodeID]string{"a": la.Addr().String(), "b": strings.Replace(closed.Addr().String(), "127.0.0.1", hostOfB, 1)}
	start := func(name cluster.NodeID, l net.Listener, callsBack bool) *host {
		h := &host{got: make(chan cluster.Event, 1), mux: NewMux(l)}
		h.Peers = NewPeers(name, addresses, identities(t, ca, string(name)), slog.New(slog.DiscardHandler), func(e cluster.Event) {
			select {
			case h.got <- e:
			default:
			}
		})
		if callsBack {
			h.AllowCallBacks(h.mux)
		}
		h.Start(h.mux.Listen(Messages))
		t.Cleanup(h.stop)
		return h
	}
	a, b = start("a", la, true), start("b", lb, bCallsBack)
	if !sendUntil(b, "a", a, patience) {
		t.Fatal("b does not reach a")
	}
	return a, b, addresses["b"]
}

func TestCallBack(t *testing.T) {
	a, b, address := oneWay(t, "127.0.0.1", true)
	go func() {
		for c, err := b.mux.Listen(Raft).Accept(); err == nil; c, err = b.mux.Listen(Raft).Accept() {
			_ = tls.Server(c, b.conf).HandshakeContext(t.Context())
			_ = c.Close()
		}
	}()
	for deadline := time.Now().Add(patience); ; {
		b.Send("a", cluster.Hello{}) // a silent peer is not asked
		c, err := dialTLS(t.Context(), a.Dial, address, Raft, a.conf)
		if err == nil {
			_ = c.Close()
			if got := NodeOf(c.ConnectionState()); got != "b" {
				t.Fatalf("connected to %q, want b", got)
			}
			if sendUntil(a, "b", b, 2*redial) {
				break
			}
		}
		if time.Now().After(deadline) {
			t.Fatalf("a does not reach b: %v", err)
		}
	}
	if direct, _ := a.Probe(t.Context(), "b"); direct {
		t.Error("the probe hides the closed port")
	}
}

// An older agent would take the request for the end of its connection.
func TestOlderPeerIsNotAskedToCallBack(t *testing.T) {
	a, _, address := oneWay(t, "127.0.0.1", false)
	if incoming, _ := a.link("b").routes.current(); incoming != nil {
		t.Error("a would ask b")
	}
	if c, err := a.Dial(t.Context(), address, Raft); err == nil {
		_ = c.Close()
		t.Error("a got a connection")
	}
}

func TestCallBackFromAnotherHost(t *testing.T) {
	a, b, _ := oneWay(t, "127.0.0.2", true)
	if sendUntil(a, "b", b, processSilent/2) {
		t.Error("a talks to a copy of b at another address")
	}
}

func TestUnaskedCallIsClosed(t *testing.T) {
	a, _, _ := oneWay(t, "127.0.0.1", true)
	c, err := Dial(t.Context(), a.mux.Addr().String(), callBacks)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	_ = c.SetDeadline(time.Now().Add(patience))
	if _, err := c.Write(make([]byte, len(token{}))); err != nil {
		t.Fatal(err)
	}
	if n, err := c.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("read %d bytes, %v; want the end of the connection", n, err)
	}
}
