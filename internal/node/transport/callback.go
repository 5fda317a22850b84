package transport

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// A firewall may let b connect to a, but not a to b. Then a asks for a call back, on the connection
// that brings b's messages. b dials a, sends the token of the request, and serves the new connection
// as if a had opened it. TLS runs inside as usual, so the token only pairs a call with its request.

// callBackRequest, followed by a token, is written to the peer's connection for messages.
const callBackRequest = 'C'

type token [16]byte

// headStart is how long a direct dial runs alone.
const headStart = 100 * time.Millisecond

var errNoCallBack = errors.New("the peer did not call back")

// routes is the state of one link's connections.
type routes struct {
	mu         sync.Mutex
	incoming   net.Conn         // brings the peer's messages; nil unless it can call back
	calledBack bool             // the latest connection was a call back
	open       map[*routed]bool // opened by Dial
}

// routed is a connection that its link keeps track of.
type routed struct {
	net.Conn
	routes     *routes
	calledBack bool
}

func (c *routed) Close() error {
	c.routes.mu.Lock()
	delete(c.routes.open, c)
	c.routes.mu.Unlock()
	return c.Conn.Close()
}

// track records a new connection. One for messages replaces another that broke, so if it took the
// other route, those on the former are closed: each would cost its next user a timeout.
func (r *routes) track(conn net.Conn, kind byte, calledBack bool) net.Conn {
	r.mu.Lock()
	defer r.mu.Unlock()
	for old := range r.open {
		if kind == Messages && old.calledBack != calledBack {
			_ = old.Conn.Close()
			delete(r.open, old)
		}
	}
	c := &routed{conn, r, calledBack}
	r.open[c], r.calledBack = true, calledBack
	return c
}

// offer makes c the connection for requests to call back, until the result is called.
func (r *routes) offer(c net.Conn) (withdraw func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.incoming = c
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.incoming == c {
			r.incoming = nil
		}
	}
}

func (r *routes) current() (incoming net.Conn, calledBack bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.incoming, r.calledBack
}

// AllowCallBacks lets this agent ask for calls back and make them. Call it before Start.
func (p *Peers) AllowCallBacks(m *Mux) {
	p.mux, p.Handshake.CallsBack = m, true
	l := m.Listen(callBacks)
	context.AfterFunc(p.ctx, func() { _ = l.Close() })
	p.work.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go p.takeCall(c)
		}
	})
}

// Dial opens a connection of one kind to a member's address, directly or by a call back.
// The caller starts TLS.
func (p *Peers) Dial(ctx context.Context, address string, kind byte) (net.Conn, error) {
	k := p.linkAt(address)
	if k == nil {
		return Dial(ctx, p.Resolve(address), kind)
	}
	c, calledBack, err := p.race(ctx, k)
	if err != nil {
		return nil, err
	}
	if err := send(c, []byte{kind}); err != nil {
		return nil, err
	}
	if calledBack && kind == Messages {
		p.OnCallBack()
	}
	return k.routes.track(c, kind, calledBack), nil
}

func (p *Peers) linkAt(address string) *link {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.links {
		if k.address == address {
			return k
		}
	}
	return nil
}

// race returns the connection that comes first, or the error of the direct dial.
func (p *Peers) race(ctx context.Context, k *link) (_ net.Conn, calledBack bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		conn       net.Conn
		calledBack bool
		err        error
	}
	results, over, directFailed := make(chan result), make(chan struct{}), make(chan struct{})
	defer close(over)
	finish := func(r result) {
		select {
		case results <- r:
		case <-over:
			if r.err == nil {
				_ = r.conn.Close()
			}
		}
	}
	go func() {
		c, err := dialTCP(ctx, nil, p.Resolve(k.address))
		if err != nil {
			close(directFailed)
		}
		finish(result{c, false, err})
	}()
	go func() {
		if _, again := k.routes.current(); !again {
			select {
			case <-time.After(headStart):
			case <-directFailed:
			case <-ctx.Done():
			}
		}
		c, err := p.askForCall(ctx, k)
		finish(result{c, true, err})
	}()
	for range 2 {
		switch r := <-results; {
		case r.err == nil:
			return r.conn, r.calledBack, nil
		case !r.calledBack:
			err = r.err
		}
	}
	return nil, false, err
}

// askForCall fails at once for a peer that is silent, so that a dead one costs no extra time.
func (p *Peers) askForCall(ctx context.Context, k *link) (net.Conn, error) {
	incoming, _ := k.routes.current()
	if incoming == nil || ctx.Err() != nil || p.silent(k.to) {
		return nil, errNoCallBack
	}
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	var t token
	_, _ = rand.Read(t[:])
	call := awaitedCall{make(chan net.Conn), ctx.Done()}
	p.mu.Lock()
	p.awaited[t] = call
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		delete(p.awaited, t)
		p.mu.Unlock()
	}()
	go func() {
		if send(incoming, append([]byte{callBackRequest}, t[:]...)) != nil {
			cancel()
		}
	}()
	select {
	case c := <-call.conn:
		if !comesFrom(ctx, c, p.Resolve(k.address)) {
			_ = c.Close()
			return nil, errNoCallBack
		}
		return c, nil
	case <-ctx.Done():
		return nil, errNoCallBack
	}
}

// comesFrom reports whether c was opened by the host at address. A copy of a member's host has its
// certificate too, and must not get to vote in its place from somewhere else.
func comesFrom(ctx context.Context, c net.Conn, address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host)
	from, ok := c.RemoteAddr().(*net.TCPAddr)
	return ok && slices.ContainsFunc(ips, from.IP.Equal)
}

type awaitedCall struct {
	conn    chan net.Conn
	givenUp <-chan struct{}
}

func (p *Peers) silent(id cluster.NodeID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.processes[id]
	return l == nil || time.Since(l.heardAt) > processSilent
}

// takeCall hands an incoming call back to whoever asked for it.
func (p *Peers) takeCall(c net.Conn) {
	var t token
	_ = c.SetReadDeadline(time.Now().Add(FirstByteTimeout))
	_, err := io.ReadFull(c, t[:])
	_ = c.SetReadDeadline(time.Time{})
	p.mu.Lock()
	call, awaited := p.awaited[t]
	p.mu.Unlock()
	if err != nil || !awaited {
		_ = c.Close()
		return
	}
	if socket, ok := c.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = quickDeath("", "", raw) // as on a dialed connection
		}
	}
	select {
	case call.conn <- c:
	case <-call.givenUp:
		_ = c.Close()
	}
}

// callBack answers a peer's request.
func (p *Peers) callBack(k *link, t token) {
	var from net.Addr
	if own, ok := p.mux.Addr().(*net.TCPAddr); ok && !own.IP.IsUnspecified() {
		from = &net.TCPAddr{IP: own.IP, Zone: own.Zone} // see comesFrom
	}
	c, err := dialTCP(k.ctx, from, p.Resolve(k.address))
	if err == nil && send(c, append([]byte{callBacks}, t[:]...)) == nil {
		p.mux.work.Go(func() { p.mux.part(c) })
	}
}

// Probe reports whether a direct connection to a peer works now, and whether one of either kind does.
// The TLS handshake sends full-sized packets both ways.
func (p *Peers) Probe(ctx context.Context, to cluster.NodeID) (direct, either bool) {
	k := p.link(to)
	if k == nil {
		return false, false
	}
	ctx, cancel := context.WithTimeout(ctx, DialTimeout*5/4)
	defer cancel()
	works := func(dial DialFunc) bool {
		c, err := dialTLS(ctx, dial, p.Resolve(k.address), Requests, p.conf)
		if err != nil {
			return false
		}
		_ = c.Close()
		return NodeOf(c.ConnectionState()) == string(to)
	}
	calledBack := make(chan bool, 1)
	later := time.AfterFunc(headStart, func() {
		calledBack <- works(func(ctx context.Context, _ string, kind byte) (net.Conn, error) {
			c, err := p.askForCall(ctx, k)
			if err != nil {
				return nil, err
			}
			return c, send(c, []byte{kind})
		})
	})
	defer later.Stop()
	direct = works(Dial)
	return direct, direct || <-calledBack
}
