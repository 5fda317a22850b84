package proxy

import (
	"bytes"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// stallHandshake connects to a pooled port on the test's clock, and asks for TLS. Then it calls
// client, and returns the proxy's log.
func stallHandshake(t *testing.T, client func(t *testing.T, c net.Conn)) string {
	var log bytes.Buffer
	o := Options{Config: config.DefaultProxy(), StateFile: filepath.Join(t.TempDir(), "state.json"), Log: slog.New(slog.NewTextHandler(&log, nil))}
	p := must(newProxy(t.Context(), o)) // its relay waits in the kernel, which would stop the test's clock
	defer p.close()
	synctest.Test(t, func(t *testing.T) {
		p.certificate = must(newCertificate("", "", "", p.log, time.Now()))
		p.clientTLS.GetCertificate = p.certificate.get
		p.pool = p.newPool(t.Context())
		p.pool.SetLogins(&protocol.Logins{})
		near, far := net.Pipe()
		var serving sync.WaitGroup
		serving.Go(func() { p.servePooled(t.Context(), far) })
		must(near.Write(sslRequest()))
		reply := make([]byte, 1)
		must(near.Read(reply))
		if reply[0] != 'S' {
			t.Errorf("the reply to the request for TLS is %q", reply)
		}
		client(t, near)
		_ = near.Close()
		serving.Wait()
		p.pool = nil
	})
	return log.String()
}

// Postgres gives a client a minute, and a busy application's host can need most of it.
func TestSlowHandshake(t *testing.T) {
	log := stallHandshake(t, func(t *testing.T, c net.Conn) {
		time.Sleep(59 * time.Second)
		slow := tls.Client(c, &tls.Config{InsecureSkipVerify: true})
		frontend := pgproto3.NewFrontend(slow, slow)
		frontend.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "app"}})
		if err := frontend.Flush(); err != nil {
			t.Errorf("send the startup packet: %v", err)
			return
		}
		m, err := frontend.Receive()
		if request, ok := m.(*pgproto3.AuthenticationSASL); !ok || !slices.Contains(request.AuthMechanisms, "SCRAM-SHA-256") {
			t.Errorf("want a request for the password, got %#v, %v", m, err)
		}
	})
	if strings.Contains(log, "refusing") {
		t.Error(log)
	}
}

func TestHandshakeThatNeverEnds(t *testing.T) {
	log := stallHandshake(t, func(t *testing.T, c net.Conn) {
		began := time.Now()
		reply, _ := io.ReadAll(c)
		if waited := time.Since(began); waited != time.Minute || !bytes.Contains(reply, []byte(protocolViolation)) {
			t.Errorf("after %s, the client got %q", waited, reply)
		}
	})
	if !strings.Contains(log, "no TLS handshake and startup packet within 1m0s") {
		t.Error(log)
	}
}
