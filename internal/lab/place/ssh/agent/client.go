package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// Client is a connection to an agent. When it ends, the agent ends its sandboxes and firewall rules.
type Client struct {
	raw     net.Conn
	mux     *yamux.Session
	cutting atomic.Bool // a power cut is under way, and explains a lost connection
}

// Connect authenticates over conn, which it takes over.
func Connect(ctx context.Context, conn net.Conn, identity pki.Identity) (_ *Client, err error) {
	defer func() {
		if err != nil {
			_ = conn.Close()
		}
	}()
	config, err := identity.TLS()
	if err != nil {
		return nil, err
	}
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	mux, err := yamux.Client(secure, muxConfig())
	if err != nil {
		return nil, err
	}
	return &Client{raw: conn, mux: mux}, nil
}

// Close does not wait for the agent, which may have no power.
func (c *Client) Close() {
	_ = c.raw.Close()
	_ = c.mux.Close()
}

// Closed reports whether the connection has ended.
func (c *Client) Closed() bool { return c.mux.IsClosed() }

// Format empties the lab's part of a disk's directory.
func (c *Client) Format(ctx context.Context, dir string) error {
	return c.server().do(ctx, request{Op: opFormat, Path: dir})
}

// SetFirewall replaces the server's rules.
func (c *Client) SetFirewall(ctx context.Context, f Firewall) error {
	return c.server().do(ctx, request{Op: opFirewall, Rules: f})
}

// Sysrq returns just before the agent resets its kernel.
func (c *Client) Sysrq(ctx context.Context) error { return c.server().do(ctx, request{Op: opSysrq}) }

// scope addresses the server or one sandbox. Its streams close when life ends.
type scope struct {
	client  *Client
	sandbox int
	life    context.Context
}

func (c *Client) server() scope { return scope{client: c, life: context.Background()} }

// exchange is the data that goes with a request.
type exchange struct {
	body           []byte
	stdout, stderr io.Writer
}

// open sends a request and returns its first reply and the stream. ctx bounds only that.
func (s scope) open(ctx context.Context, req request, x exchange) (*stream, reply, error) {
	if ctx.Err() != nil || s.life.Err() != nil {
		return nil, reply{}, s.explain(ctx, nil)
	}
	raw, err := s.client.mux.OpenStream()
	if err != nil {
		return nil, reply{}, s.explain(ctx, err)
	}
	st := newStream(s.life, raw)
	stop := context.AfterFunc(ctx, st.cancel)
	req.Sandbox = s.sandbox
	var r reply
	if err = send(st, req); err == nil {
		_, err = st.Write(x.body)
	}
	if err == nil {
		r, err = receive[reply](st, x.stdout, x.stderr)
	}
	switch {
	case !stop() || err != nil:
		err = s.explain(ctx, err)
	case r.Error != nil:
		err = r.Error
	default:
		st.local, st.remote = address{req.Network, r.Local}, address{req.Network, r.Remote}
		return st, r, nil
	}
	st.cancel()
	return nil, r, err
}

func (s scope) call(ctx context.Context, req request, x exchange) (reply, error) {
	st, r, err := s.open(ctx, req, x)
	if err == nil {
		st.cancel()
	}
	return r, err
}

func (s scope) do(ctx context.Context, req request) error {
	_, err := s.call(ctx, req, exchange{})
	return err
}

// explain gives the reason why a stream broke.
func (s scope) explain(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case s.life.Err() != nil, s.client.cutting.Load():
		return place.ErrNoPower
	}
	return fmt.Errorf("lost the connection to the lab agent: %w", err)
}

// stream makes a yamux stream behave as a TCP connection: Close also ends reads,
// and the errors are those of package net.
type stream struct {
	*yamux.Stream
	life          context.Context
	cancel        context.CancelFunc
	local, remote address
}

func newStream(life context.Context, raw *yamux.Stream) *stream {
	s := &stream{Stream: raw}
	s.life, s.cancel = context.WithCancel(life)
	context.AfterFunc(s.life, func() {
		_ = raw.SetDeadline(time.Unix(1, 0))
		_ = raw.Close()
	})
	return s
}

func (s *stream) Read(p []byte) (int, error)  { return s.transfer(s.Stream.Read, p) }
func (s *stream) Write(p []byte) (int, error) { return s.transfer(s.Stream.Write, p) }
func (s *stream) Close() error                { s.cancel(); return nil }
func (s *stream) LocalAddr() net.Addr         { return s.local }
func (s *stream) RemoteAddr() net.Addr        { return s.remote }

func (s *stream) transfer(do func([]byte) (int, error), p []byte) (int, error) {
	if s.life.Err() != nil {
		return 0, net.ErrClosed
	}
	n, err := do(p)
	switch {
	case err != nil && s.life.Err() != nil:
		err = net.ErrClosed
	case errors.Is(err, yamux.ErrTimeout):
		err = os.ErrDeadlineExceeded
	}
	return n, err
}

type address struct{ network, text string }

func (a address) Network() string { return a.network }
func (a address) String() string  { return a.text }
