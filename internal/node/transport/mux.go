// Package transport connects agents: Raft, messages and requests share one port and use mutual TLS.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"sync"
	"time"
	"weak"
)

// The first byte of a connection, before TLS, selects the protocol. Proxies may authenticate with
// a token; everything else needs a certificate of the cluster.
const (
	Raft     = 'r'
	Messages = 'm'
	Requests = 'h'
	Proxies  = 'p' // protocol.Connection

	callBacks = 'c' // see callback.go
)

const (
	FirstByteTimeout = 2 * time.Second
	DialTimeout      = time.Second
	// deadPeer is when the kernel gives up a connection whose peer acknowledges nothing.
	deadPeer = time.Second
)

// Mux sorts incoming connections by their first byte.
type Mux struct {
	net.Listener
	kinds map[byte]*feed
	once  sync.Once
	work  sync.WaitGroup
	ctx   context.Context
	end   context.CancelFunc

	mu       sync.Mutex
	accepted []weak.Pointer[net.TCPConn] // their owners close them, and do not say so
}

// feed is a net.Listener of the connections of one kind.
type feed struct {
	m *Mux
	c chan net.Conn
}

func NewMux(l net.Listener) *Mux {
	m := &Mux{Listener: l, kinds: map[byte]*feed{}}
	m.ctx, m.end = context.WithCancel(context.Background())
	for _, k := range []byte{Raft, Messages, Requests, Proxies, callBacks} {
		m.kinds[k] = &feed{m, make(chan net.Conn)}
	}
	m.work.Go(m.accept)
	return m
}

func (m *Mux) accept() {
	for {
		c, err := m.Accept()
		if err != nil {
			if m.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			select { // out of descriptors, perhaps
			case <-m.ctx.Done():
				return
			case <-time.After(50 * time.Millisecond):
			}
			continue
		}
		m.remember(c)
		m.work.Go(func() { m.part(c) })
	}
}

func (m *Mux) remember(c net.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.accepted) == cap(m.accepted) {
		m.accepted = slices.DeleteFunc(m.accepted, func(p weak.Pointer[net.TCPConn]) bool { return p.Value() == nil })
	}
	tcp, _ := c.(*net.TCPConn)
	m.accepted = append(m.accepted, weak.Make(tcp))
}

// CloseAccepted closes every connection that was accepted so far, so that its peer must authenticate again.
func (m *Mux) CloseAccepted() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.accepted {
		if c := p.Value(); c != nil {
			_ = c.Close()
		}
	}
	m.accepted = nil
}

func (m *Mux) part(c net.Conn) {
	stop := context.AfterFunc(m.ctx, func() { _ = c.Close() })
	defer stop()
	_ = c.SetReadDeadline(time.Now().Add(FirstByteTimeout))
	var b [1]byte
	if _, err := c.Read(b[:]); err != nil {
		_ = c.Close()
		return
	}
	_ = c.SetReadDeadline(time.Time{})
	f := m.kinds[b[0]]
	if f == nil {
		_ = c.Close()
		return
	}
	select {
	case f.c <- c:
	case <-m.ctx.Done():
		_ = c.Close()
	case <-time.After(FirstByteTimeout): // nobody takes it: this part is not up
		_ = c.Close()
	}
}

// Close ends all of it.
func (m *Mux) Close() error {
	var err error
	m.once.Do(func() {
		m.end()
		err = m.Listener.Close()
		m.work.Wait()
	})
	return err
}

// Accept implements net.Listener.
func (f *feed) Accept() (net.Conn, error) {
	select {
	case c := <-f.c:
		return c, nil
	case <-f.m.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close leaves the other kinds alone; the mux is closed as a whole.
func (f *feed) Close() error   { return nil }
func (f *feed) Addr() net.Addr { return f.m.Addr() }

// lastAt is where each agent was found last: members with names go on finding one another
// while nobody resolves them.
var lastAt sync.Map

// Dial opens a connection of one kind to an agent. The caller starts TLS.
func Dial(ctx context.Context, address string, kind byte) (net.Conn, error) {
	c, err := dialTCP(ctx, nil, address)
	if err != nil {
		return nil, err
	}
	if err := send(c, []byte{kind}); err != nil {
		return nil, err
	}
	return c, nil
}

// DialFunc is Dial or Peers.Dial.
type DialFunc func(ctx context.Context, address string, kind byte) (net.Conn, error)

func dialTCP(ctx context.Context, from net.Addr, address string) (net.Conn, error) {
	d := net.Dialer{LocalAddr: from, Timeout: DialTimeout, KeepAlive: 5 * time.Second, Control: quickDeath}
	c, err := d.DialContext(ctx, "tcp", address)
	if _, unknown := errors.AsType[*net.DNSError](err); unknown {
		if last, ok := lastAt.Load(address); ok {
			c, err = d.DialContext(ctx, "tcp", last.(string))
		}
	}
	if err != nil {
		return nil, err
	}
	lastAt.Store(address, c.RemoteAddr().String())
	return c, nil
}

// send writes a few bytes, and closes c if that fails.
func send(c net.Conn, b []byte) error {
	_ = c.SetWriteDeadline(time.Now().Add(DialTimeout))
	if _, err := c.Write(b); err != nil {
		_ = c.Close()
		return err
	}
	return c.SetWriteDeadline(time.Time{})
}

// dialTLS is dial and the handshake.
func dialTLS(ctx context.Context, dial DialFunc, address string, kind byte, conf *tls.Config) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*DialTimeout)
	defer cancel()
	c, err := dial(ctx, address, kind)
	if err != nil {
		return nil, err
	}
	t := tls.Client(c, conf)
	if err := t.HandshakeContext(ctx); err != nil {
		_ = c.Close()
		return nil, err
	}
	return t, nil
}

// NodeOf is whom a certificate of the cluster names.
func NodeOf(s tls.ConnectionState) string {
	if len(s.PeerCertificates) == 0 {
		return ""
	}
	return s.PeerCertificates[0].Subject.CommonName
}

// Listen returns a listener of one kind that can be closed, and opened again.
func (m *Mux) Listen(kind byte) net.Listener {
	l := &lent{feed: m.kinds[kind]}
	l.ctx, l.end = context.WithCancel(m.ctx)
	return l
}

type lent struct {
	*feed
	ctx context.Context
	end context.CancelFunc
}

func (l *lent) Accept() (net.Conn, error) {
	select {
	case c := <-l.c:
		return c, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (l *lent) Close() error { l.end(); return nil }

func unresolved(address string) string { return address }
