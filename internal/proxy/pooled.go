package proxy

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"time"
)

// loginTimeout bounds one attempt to get a server's first answer.
const loginTimeout = 10 * time.Second

// servePooled relays one of PgBouncer's server connections to the primary, and adds TLS. It waits
// without a limit: PgBouncer bounds its clients' waits, and would reject them after a failed login.
func (p *proxy) servePooled(ctx context.Context, pooler net.Conn) {
	defer pooler.Close() //nolint:errcheck // nothing is buffered
	first, ok := p.readFirst(ctx, pooler, portPooled, startupTimeout)
	if !ok {
		return
	}
	connect := p.connectTo(portPooled, func(s *session, raw net.Conn) (net.Conn, error) { return login(s, raw, first) })
	server, s, changed, err := connect(ctx)
	for err != nil {
		if !pause(ctx, pooler, changed, err) {
			return
		}
		server, s, changed, err = connect(ctx)
	}
	defer p.router.release(s)
	context.AfterFunc(s.ctx, func() { _, _ = pooler.Close(), server.Close() })
	p.work.Go(func() {
		_, _ = io.Copy(pooler, server)
		s.reset()
	})
	_, _ = io.Copy(server, pooler)
}

// answeredConn is a server connection whose first answer has been inspected but not consumed.
type answeredConn struct {
	*tls.Conn
	r *bufio.Reader
}

func (c answeredConn) Read(b []byte) (int, error) { return c.r.Read(b) }

// Close does not wait to send a TLS alert to a host that may be dead.
func (c answeredConn) Close() error { return c.NetConn().Close() }

// login starts TLS, sends the startup packet and waits for the server's first answer. A startup
// packet executes nothing, so the caller may try again elsewhere. login closes raw if it fails.
func login(s *session, raw net.Conn, startup packet) (_ net.Conn, err error) {
	stop := context.AfterFunc(s.ctx, func() { _ = raw.Close() })
	defer func() {
		if stop(); err != nil {
			_ = raw.Close()
		}
	}()
	_ = raw.SetDeadline(time.Now().Add(loginTimeout))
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
	c := answeredConn{Conn: tls.Client(raw, serverTLS(s.roots))}
	c.r = bufio.NewReaderSize(c.Conn, 512)
	if _, err := c.Write(startup.bytes); err != nil {
		return nil, err
	}
	if _, err := c.r.Peek(1); err != nil {
		return nil, err
	}
	if head, _ := c.r.Peek(c.r.Buffered()); head[0] == 'E' && bytes.Contains(head, []byte("\x00C"+cannotConnectNow+"\x00")) {
		return nil, errors.New("the server is starting or stopping")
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

// runPooler starts PgBouncer once the roles are known, because it would report a wrong password
// before that. Until then the proxy holds the port's clients itself, and relays them afterwards.
func (p *proxy) runPooler(ctx context.Context, early net.Listener) {
	p.work.Go(func() { p.accept(ctx, early, func(c net.Conn) { p.serveClient(ctx, c, portEarly, p.connectToPooler) }) })
	select {
	case <-ctx.Done():
	case <-p.pooler.HasLogins():
	}
	_ = early.Close()
	if err := p.pooler.Run(ctx); err != nil {
		p.fail(err)
	}
}

func (p *proxy) connectToPooler(ctx context.Context) (net.Conn, *session, <-chan struct{}, error) {
	if !p.pooler.Up() {
		return nil, nil, nil, errNoRoute
	}
	c, err := serverDialer.DialContext(ctx, "tcp", p.pooler.Address())
	if err != nil {
		return nil, nil, nil, err
	}
	s := &session{kind: portEarly}
	s.ctx, s.reset = context.WithCancel(ctx)
	return c, s, nil, nil
}

// followDrains tells PgBouncer when to give up its server connections.
func (p *proxy) followDrains(ctx context.Context) {
	for ctx.Err() == nil {
		top, changed := p.router.view()
		p.pooler.SetDraining(top.drain != 0)
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}
