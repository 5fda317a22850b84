package proxy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/proxy/pool"
	"github.com/holdfast-db/holdfast/internal/proxy/relay"
)

const (
	// handshakeTimeout bounds the start of TLS with Postgres.
	handshakeTimeout = 10 * time.Second
	// stopTimeout is how long pooled transactions may take to finish when the proxy stops.
	stopTimeout = 5 * time.Second
)

// newPool returns a pool whose connections last until ctx ends.
func (p *proxy) newPool(ctx context.Context) *pool.Pool {
	c := p.o.Config
	return pool.New(pool.Options{Size: c.PoolSize, Wait: p.holdTimeout, Shared: c.PoolSessions == config.SharedSessions, Log: p.log,
		SpoolDir: filepath.Dir(p.o.StateFile),
		Dial:     func() (pool.Server, <-chan struct{}, error) { return p.dialPooled(ctx) },
		Outage:   func() string { return p.problem(p.router.state()) },
		Outages:  p.router.countOutages, Drained: p.router.poke})
}

// servePooled starts TLS with a client of the pooled port, and hands it to the pool.
func (p *proxy) servePooled(ctx context.Context, client net.Conn) {
	stop := context.AfterFunc(ctx, func() { _ = client.Close() })
	defer stop()
	p.metrics.connections.WithLabelValues(string(portPooled)).Inc()
	if !p.pooled.take() {
		p.serveExcess(ctx, client, portPooled)
		return
	}
	defer p.pooled.give()
	first, ok := p.readFirst(ctx, client, portPooled, startupTimeout)
	if !ok {
		return
	}
	_ = client.SetDeadline(time.Now().Add(startupTimeout))
	plain := relay.Unscheduled(client)
	clientTLS, binding := p.certificate.pin(p.clientTLS)
	conn, first, err := negotiate(plain, first, clientTLS)
	if conn == plain {
		binding = nil
	}
	_ = client.SetDeadline(time.Time{})
	switch {
	case err == nil && first.kind == packetCancel:
		p.pool.Cancel(ctx, first.bytes)
	case errors.Is(err, os.ErrDeadlineExceeded):
		p.refuse(client, packet{}, refusal{"idle", protocolViolation, fmt.Sprintf("no TLS handshake and startup packet within %s", startupTimeout)})
	case err != nil || first.kind != packetStartup:
	case conn == plain && !isLoopback(p.o.Config.Listen):
		p.refuse(client, first, refusal{"invalid", notAuthorized, "SSL required: the pooled port listens on the network; set sslmode=require"})
	default:
		stop() // the pool says why a session ends
		p.pool.Serve(ctx, conn, first.bytes, binding, func() bool { return hasLeft(client) })
	}
	_ = client.Close()
}

func isLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

func (p *proxy) dialPooled(ctx context.Context) (pool.Server, <-chan struct{}, error) {
	conn, s, changed, err := p.connectTo(portPooled, startTLS)(ctx)
	if err != nil {
		return pool.Server{}, changed, err
	}
	server := conn.(*tls.Conn)
	context.AfterFunc(s.ctx, func() { _ = server.NetConn().Close() })
	return pool.Server{Conn: server, Release: func() { p.router.release(s) }}, changed, nil
}

// startTLS closes raw if it fails.
func startTLS(s *session, raw net.Conn) (_ net.Conn, err error) {
	stop := context.AfterFunc(s.ctx, func() { _ = raw.Close() })
	defer func() {
		stop()
		if err != nil {
			_ = raw.Close()
		}
	}()
	_ = raw.SetDeadline(time.Now().Add(handshakeTimeout))
	answer := make([]byte, 1)
	if _, err = raw.Write(sslRequest()); err == nil {
		_, err = io.ReadFull(raw, answer)
	}
	if err != nil {
		return nil, err
	}
	if answer[0] != 'S' {
		return nil, errors.New("the server refused TLS")
	}
	c := tls.Client(relay.Unscheduled(raw), serverTLS(s.roots))
	if err := c.HandshakeContext(s.ctx); err != nil {
		return nil, fmt.Errorf("start TLS: %w", err)
	}
	return c, raw.SetDeadline(time.Time{})
}

// serverTLS verifies Postgres by the CA that its agent sent, as a standby does.
func serverTLS(rootsPEM []byte) *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true, // the certificate need not name the member's address
		VerifyConnection: func(s tls.ConnectionState) error {
			o := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
			o.Roots.AppendCertsFromPEM(rootsPEM)
			for _, cert := range s.PeerCertificates[1:] {
				o.Intermediates.AddCert(cert)
			}
			_, err := s.PeerCertificates[0].Verify(o)
			return err
		}}
}

// followDrains tells the pool when to give up its server connections.
func (p *proxy) followDrains(ctx context.Context) {
	for ctx.Err() == nil {
		top, changed := p.router.view()
		p.pool.SetDrain(top.drain)
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}
