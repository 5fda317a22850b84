package quorum

import (
	"context"
	"crypto/x509"
	"net"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

// TestReusedAddress resolves two members to one listener, as when a pod gets another's IP.
func TestReusedAddress(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ca, err := pki.NewAuthority("test", time.Now(), time.Hour)
	check(err)
	id, err := ca.Issue("b", time.Now(), time.Hour)
	check(err)
	conf, err := id.TLS()
	check(err)
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	check(err)
	w := newWire(l, conf, func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", l.Addr().String())
	})
	defer func() { check(w.Close()) }()
	w.isAt = func(address string, peer *x509.Certificate) bool { return peer.Subject.CommonName == address }
	w.start(nil)
	for deadline := time.Now().Add(time.Minute); ; { // a dial may time out on a busy host
		if _, err = w.Dial("b", time.Minute); err == nil || time.Now().After(deadline) {
			break
		}
	}
	check(err)
	if _, err := w.Dial("c", time.Minute); err == nil {
		t.Error("b answered Raft requests for c")
	}
}
