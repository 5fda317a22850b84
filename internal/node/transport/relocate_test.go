package transport

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestRelocate gives a an outdated address for b, at which c answers.
func TestRelocate(t *testing.T) {
	ca := authority(t)
	listeners := map[cluster.NodeID]net.Listener{"a": listen(t), "b": listen(t), "c": listen(t)}
	addresses := map[cluster.NodeID]string{}
	for name, l := range listeners {
		addresses[name] = l.Addr().String()
	}
	hosts := map[cluster.NodeID]*host{}
	for name, l := range listeners {
		h := &host{got: make(chan cluster.Event, 1), mux: NewMux(l)}
		h.Peers = NewPeers(name, addresses, identities(t, ca, string(name)), slog.New(slog.DiscardHandler), func(e cluster.Event) {
			select {
			case h.got <- e:
			default:
			}
		})
		h.AllowCallBacks(h.mux)
		go completeHandshakes(h.mux.Listen(Requests), h.Peers)
		hosts[name] = h
	}
	var found atomic.Bool
	hosts["a"].Resolve = func(address string) string {
		if address == addresses["b"] && !found.Load() {
			return addresses["c"]
		}
		return address
	}
	hosts["a"].Relocate = func(_ context.Context, address string, heardFrom netip.Addr, answers func(string) bool) {
		if address != addresses["b"] || !heardFrom.IsLoopback() {
			return
		}
		if answers(addresses["c"]) {
			t.Error("c passes for b")
		}
		found.Store(answers(addresses["b"]))
	}
	for _, h := range hosts {
		h.Start(h.mux.Listen(Messages))
		t.Cleanup(h.stop)
	}
	if !sendUntil(hosts["a"], "b", hosts["b"], patience) {
		t.Error("a does not find b")
	}
}

func completeHandshakes(l net.Listener, p *Peers) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		_ = tls.Server(c, p.conf).Handshake()
		_ = c.Close()
	}
}
