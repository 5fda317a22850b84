package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/proxy/pool"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	dialTimeout = time.Second
	// retryDial is the pause after a failed dial to a node that the agents still name.
	retryDial = 25 * time.Millisecond
	// recheckHeld is how often a held connection is checked for a client that has gone.
	recheckHeld = 250 * time.Millisecond
	// cancelTimeout bounds the delivery of a cancel request.
	cancelTimeout = 5 * time.Second
	// excessSlots is how many connections beyond the limit get a proper error at one time.
	excessSlots = 64
)

// startupTimeout is how long a client may take to send its first packet. Tests shorten it.
var startupTimeout = pool.LoginTimeout

// keepAlive ends a session with a dead host when no agent can tell, and so frees its locks.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 4}

var serverDialer = net.Dialer{Timeout: dialTimeout, KeepAliveConfig: keepAlive}

// deadClientAfter ends a client on another host that takes no data. Keepalives do not cover a host
// that died before it acknowledged an answer. An answer restarts the wait, so it can take twice as long.
const deadClientAfter = 55 * time.Second

func limitSilence(c net.Conn) {
	if tcp, ok := c.(*net.TCPConn); ok && isRemote(c) {
		if raw, err := tcp.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) {
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadClientAfter.Milliseconds()))
			})
		}
	}
}

// accept hands each connection to serve, on a new goroutine, until l is closed.
func (p *proxy) accept(ctx context.Context, l net.Listener, serve func(net.Conn)) {
	for {
		c, err := l.Accept()
		if err == nil {
			limitSilence(c)
			if mutation.ProxyDropsClients.Active() {
				time.AfterFunc(10*time.Second, func() { _ = c.Close() })
			}
			if mutation.ProxyLeaksDescriptors.Active() {
				_, _ = unix.Open(os.DevNull, unix.O_RDONLY, 0)
			}
			p.work.Go(func() { serve(c) })
		} else if errors.Is(err, net.ErrClosed) || !wait.Sleep(ctx, 50*time.Millisecond) { // out of descriptors
			return
		}
	}
}

// connector opens the connection to which a client is relayed. After an error the client is held
// until changed is closed or a moment has passed.
type connector func(ctx context.Context) (server net.Conn, s *session, changed <-chan struct{}, err error)

var errNoRoute = pool.ErrNoPrimary

// connectTo returns the connector of a port.
func (p *proxy) connectTo(kind portKind, handshake func(*session, net.Conn) (net.Conn, error)) connector {
	return func(ctx context.Context) (net.Conn, *session, <-chan struct{}, error) {
		s, changed := p.router.acquire(ctx, kind)
		if s == nil {
			return nil, nil, changed, errNoRoute
		}
		server, err := serverDialer.DialContext(s.ctx, "tcp", s.address)
		if err == nil && handshake != nil {
			server, err = handshake(s, server)
		}
		if err != nil {
			err = fmt.Errorf("connect to %s at %s: %w", s.node, s.address, cause(err))
			if s.onPrimary && s.ctx.Err() == nil {
				p.noteDial(err)
			}
			p.router.dialFailed(s)
			return nil, nil, changed, err
		}
		if s.onPrimary {
			p.noteDial(nil)
		}
		return server, s, changed, nil
	}
}

// serveClient relays one client of an unpooled port.
func (p *proxy) serveClient(ctx context.Context, client net.Conn, kind portKind, connect connector) {
	stop := context.AfterFunc(ctx, func() { _ = client.Close() })
	defer stop()
	p.metrics.connections.WithLabelValues(string(kind)).Inc()
	if !p.clients.take() {
		p.serveExcess(ctx, client, kind)
		return
	}
	first, ok := p.readFirst(ctx, client, kind, startupTimeout)
	if !ok {
		p.clients.give()
		return
	}
	server, s, why := p.hold(ctx, client, connect)
	if why == nil && s.trustsLocal && isRemote(client) && !isRemote(server) {
		_ = server.Close()
		p.router.release(s)
		why = &refusal{"trust", notAuthorized, "pg_hba.conf on " + s.node + " trusts the proxy's host, so clients from other hosts are refused; remove the trust rule"}
	}
	if why != nil {
		p.refuse(client, first, *why)
		p.clients.give()
		return
	}
	// From here on the server may have seen the client's bytes, so nothing is ever retried.
	done := func() {
		p.router.release(s)
		p.clients.give()
	}
	from := server.LocalAddr().String()
	pair, err := p.relay.Join(client.(*net.TCPConn), server.(*net.TCPConn), first.bytes, func() bool { return p.router.admit(s, from) }, done)
	if err != nil {
		done()
		return
	}
	context.AfterFunc(s.ctx, pair.Reset)
}

// isRemote reports whether c's peer is on another host.
func isRemote(c net.Conn) bool {
	local, remote := c.LocalAddr().(*net.TCPAddr).IP, c.RemoteAddr().(*net.TCPAddr).IP
	return !remote.IsLoopback() && !remote.Equal(local)
}

// serveExcess refuses a connection beyond the limit, unless it cancels a query.
func (p *proxy) serveExcess(ctx context.Context, client net.Conn, kind portKind) {
	why := refusal{"max_connections", tooManyConnections, fmt.Sprintf("too many connections (max_connections is %d)", p.clients.limit)}
	if kind == portPooled {
		why.message += "; PgBouncer calls this max_client_conn"
	}
	if !p.excess.take() {
		p.refuse(client, packet{}, why)
		return
	}
	defer p.excess.give()
	if first, ok := p.readFirst(ctx, client, kind, refusalTimeout); ok {
		p.refuse(client, first, why)
	}
}

// readFirst returns the first packet of a client that wants a session. It deals with all others.
func (p *proxy) readFirst(ctx context.Context, client net.Conn, kind portKind, timeout time.Duration) (packet, bool) {
	_ = client.SetReadDeadline(time.Now().Add(timeout))
	first, err := readPacket(client)
	_ = client.SetReadDeadline(time.Time{})
	switch {
	case errors.Is(err, errGarbage):
		p.refuse(client, packet{}, refusal{"invalid", protocolViolation, "invalid startup packet; this port speaks PostgreSQL protocol 3"})
	case errors.Is(err, os.ErrDeadlineExceeded):
		p.refuse(client, packet{}, refusal{"idle", protocolViolation, fmt.Sprintf("no startup packet within %s", timeout)})
	case err != nil: // a TCP health check
	case first.kind == packetCancel && kind == portPooled:
		p.pool.Cancel(ctx, first.bytes)
	case first.kind == packetCancel:
		p.forwardCancel(ctx, kind, first)
	default:
		return first, true
	}
	_ = client.Close()
	return first, false
}

func (p *proxy) refuse(client net.Conn, first packet, why refusal) {
	if why.reason == "" {
		_ = client.Close()
		return
	}
	p.metrics.refused.WithLabelValues(why.reason).Inc()
	if interval := time.Now().Unix() / 5; p.refusalLog.Swap(interval) != interval {
		p.log.Warn("refusing clients", "reason", why.message, "client", client.RemoteAddr())
	}
	why.send(client, first, p.clientTLS)
}

// forwardCancel delivers a client's cancel request to every node on which the port has sessions.
// It is never held or retried: a late cancel could hit the session's next statement.
func (p *proxy) forwardCancel(ctx context.Context, kind portKind, request packet) {
	var all sync.WaitGroup
	for _, address := range p.router.servers(kind) {
		all.Go(func() {
			server, err := serverDialer.DialContext(ctx, "tcp", address)
			if err != nil {
				return
			}
			defer server.Close() //nolint:errcheck // there is no reply
			_ = server.SetDeadline(time.Now().Add(cancelTimeout))
			if _, err := server.Write(request.bytes); err == nil {
				_, _ = io.Copy(io.Discard, server) // the client takes the close for the confirmation
			}
		})
	}
	all.Wait()
}

// hold connects, and waits for a bounded time while that is impossible. A refusal without a reason
// means that the client has gone.
func (p *proxy) hold(ctx context.Context, client net.Conn, connect connector) (net.Conn, *session, *refusal) {
	deadline := time.Now().Add(p.holdTimeout)
	server, s, changed, err := connect(ctx)
	if err == nil {
		return server, s, nil
	}
	if !p.waiting.take() {
		return nil, nil, &refusal{"max_waiting", cannotConnectNow, fmt.Sprintf("%d connections are already waiting: %s", p.waiting.limit, p.explain(err))}
	}
	defer p.waiting.give()
	for time.Now().Before(deadline) {
		if !pause(ctx, client, changed, err) {
			return nil, nil, &refusal{}
		}
		if server, s, changed, err = connect(ctx); err == nil {
			return server, s, nil
		}
	}
	return nil, nil, &refusal{"hold_timeout", cannotConnectNow, fmt.Sprintf("no server within %s: %s", p.holdTimeout, p.explain(err))}
}

// pause waits before the next attempt, and reports whether the client is still there.
func pause(ctx context.Context, client net.Conn, changed <-chan struct{}, last error) bool {
	delay := retryDial
	if errors.Is(last, errNoRoute) {
		delay = recheckHeld
	}
	select {
	case <-ctx.Done():
		return false
	case <-changed:
	case <-time.After(delay):
	}
	return !hasLeft(client)
}

// hasLeft reports whether a client has closed its connection. It reads nothing.
func hasLeft(client net.Conn) bool {
	raw, err := client.(syscall.Conn).SyscallConn()
	events := []unix.PollFd{{Events: unix.POLLRDHUP}}
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			events[0].Fd = int32(fd)
			_, _ = unix.Poll(events, 0)
		})
	}
	return err != nil || events[0].Revents != 0
}

func (p *proxy) explain(err error) string {
	if problem := p.problem(p.router.state()); problem != "" && errors.Is(err, errNoRoute) {
		return problem
	}
	return err.Error()
}
