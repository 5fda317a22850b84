package transport

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Peers carries messages between agents. A message may be lost, and is, rather
// than wait for a connection: what matters is said again.
type Peers struct {
	self        cluster.NodeID
	conf        *tls.Config
	log         *slog.Logger
	tell        func(cluster.Event)
	Handshake   Handshake               // what this agent announces
	OnDuplicate func(by cluster.NodeID) // a peer hears another agent of our name
	OnCallBack  func()                  // messages to a peer now travel on a call back
	mux         *Mux                    // serves the calls back that this agent makes; nil: it makes none
	ctx         context.Context
	end         context.CancelFunc
	work        sync.WaitGroup
	out         encoder

	IsMember func(*x509.Certificate) bool // nil admits every name in links
	Accept   func(Handshake) bool         // nil accepts all
	Resolve  func(address string) string  // maps an address to the one to dial
	Relocate RelocateFunc                 // may change Resolve's answer; nil if members never move

	mu        sync.Mutex
	links     map[cluster.NodeID]*link
	open      map[net.Conn]bool
	listen    net.Listener
	processes map[cluster.NodeID]*process // whom messages are taken from
	said      map[string]time.Time        // see seldom
	awaited   map[token]awaitedCall
}

type link struct {
	to      cluster.NodeID
	address string
	queue   chan []byte
	ctx     context.Context // ends when the peer leaves or moves
	end     context.CancelFunc
	routes  routes

	relocating atomic.Bool
}

const (
	queued     = 64
	redial     = 100 * time.Millisecond
	writeUntil = time.Second
	readUntil  = 30 * time.Second // heartbeats come far more often
	sayEvery   = time.Minute
)

func NewPeers(self cluster.NodeID, addresses map[cluster.NodeID]string, conf *tls.Config, log *slog.Logger, tell func(cluster.Event)) *Peers {
	p := &Peers{self: self, conf: conf, log: log, links: map[cluster.NodeID]*link{}, tell: tell, Resolve: unresolved, OnDuplicate: func(cluster.NodeID) {},
		open: map[net.Conn]bool{}, said: map[string]time.Time{}, processes: map[cluster.NodeID]*process{},
		awaited: map[token]awaitedCall{}, OnCallBack: func() {}}
	p.ctx, p.end = context.WithCancel(context.Background())
	p.SetPeers(addresses)
	return p
}

// SetPeers connects to new peers and disconnects from former ones.
func (p *Peers) SetPeers(addresses map[cluster.NodeID]string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, k := range p.links {
		if addresses[id] != k.address {
			k.end()
			delete(p.links, id)
		}
	}
	for id, address := range addresses {
		if id == p.self || p.links[id] != nil || p.ctx.Err() != nil {
			continue
		}
		k := &link{to: id, address: address, queue: make(chan []byte, queued), routes: routes{open: map[*routed]bool{}}}
		k.ctx, k.end = context.WithCancel(p.ctx)
		p.links[id] = k
		if p.listen != nil {
			p.work.Go(func() { p.run(k) })
		}
	}
}

func (p *Peers) link(to cluster.NodeID) *link {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.links[to]
}

func (p *Peers) admits(cert *x509.Certificate) bool {
	return p.link(cluster.NodeID(cert.Subject.CommonName)) != nil && (p.IsMember == nil || p.IsMember(cert))
}

// isPeer reports whether a connection has reached k's member.
func (p *Peers) isPeer(k *link, s tls.ConnectionState) bool {
	return NodeOf(s) == string(k.to) && p.admits(s.PeerCertificates[0])
}

// Start begins to send and receive.
func (p *Peers) Start(l net.Listener) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listen = l
	for _, k := range p.links {
		p.work.Go(func() { p.run(k) })
	}
	p.work.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			p.work.Go(func() { p.receive(c) })
		}
	})
}

// Send queues a message, or drops it if the peer is not connected.
func (p *Peers) Send(to cluster.NodeID, m cluster.Message) {
	k := p.link(to)
	if k == nil {
		return
	}
	b, err := p.out.encode(m)
	if err != nil {
		p.log.Error("cannot send message", "to", to, "error", err)
		return
	}
	select {
	case k.queue <- b:
	default:
	}
}

// seldom says whether it is time to say something again that would come with each
// attempt to connect.
func (p *Peers) seldom(what, of string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now(); now.Sub(p.said[what+of]) > sayEvery {
		if len(p.said) > 1000 { // strangers may come from anywhere
			clear(p.said)
		}
		p.said[what+of] = now
		return true
	}
	return false
}

// refused logs why there is no connection, where waiting will not mend it: one of
// the two certificates. err may be of the first read: a server looks at its client's
// certificate after the client has done with the handshake.
func (p *Peers) refused(k *link, err error) {
	var mine *net.OpError
	var theirs *tls.CertificateVerificationError
	switch {
	case errors.As(err, &theirs) && p.seldom("their certificate", string(k.to)):
		p.log.Error("peer certificate is not valid for this cluster; reinstall that node's directory from `holdfast cluster init`", "member", k.to, "address", k.address, "error", err)
	case errors.As(err, &mine) && mine.Op == "remote error" && p.seldom("my certificate", string(k.to)):
		p.log.Error("peer rejected this node's certificate; reinstall this node's directory from `holdfast cluster init`", "member", k.to, "address", k.address, "error", err)
	}
}

// run keeps one connection to a peer, and drops what comes while there is none.
func (p *Peers) run(k *link) {
	for k.ctx.Err() == nil {
		c, err := dialTLS(k.ctx, p.Dial, k.address, Messages, p.conf)
		if err == nil && !p.isPeer(k, c.ConnectionState()) {
			if p.seldom("another node", string(k.to)) {
				p.log.Error("unexpected node at peer address", "member", k.to, "answers", NodeOf(c.ConnectionState()), "address", k.address)
			}
			_ = c.Close()
			err = context.DeadlineExceeded
		}
		k.drain()
		if err == nil {
			p.log.Debug("connected", "to", k.to)
			p.pump(k, c)
		} else {
			p.refused(k, err)
			p.relocate(k)
		}
		wait.Sleep(k.ctx, redial)
	}
}

func (k *link) drain() {
	for {
		select {
		case <-k.queue:
		default:
			return
		}
	}
}

func (p *Peers) pump(k *link, c *tls.Conn) {
	p.hold(c)
	defer p.drop(c)
	gone := make(chan struct{})
	p.work.Go(func() {
		defer close(gone)
		p.refused(k, p.readReplies(k, c))
	})
	hello, err := p.Handshake.encode()
	if err != nil {
		return
	}
	_ = c.SetWriteDeadline(time.Now().Add(writeUntil))
	if _, err := c.Write(hello); err != nil {
		return
	}
	for {
		select {
		case b := <-k.queue:
			_ = c.SetWriteDeadline(time.Now().Add(writeUntil))
			if _, err := c.Write(b); err != nil {
				return
			}
		case <-gone:
			return
		case <-k.ctx.Done():
			return
		}
	}
}

// readReplies handles the little that a peer writes on our connection for messages, until it has gone.
func (p *Peers) readReplies(k *link, c io.Reader) error {
	for {
		var kind [1]byte
		if _, err := io.ReadFull(c, kind[:]); err != nil {
			return err
		}
		if kind[0] == duplicateName {
			p.OnDuplicate(k.to)
		}
		if kind[0] != callBackRequest || p.mux == nil {
			return nil
		}
		var t token
		if _, err := io.ReadFull(c, t[:]); err != nil {
			return err
		}
		p.work.Go(func() { p.callBack(k, t) })
	}
}

func (p *Peers) receive(raw net.Conn) {
	p.hold(raw)
	defer p.drop(raw)
	c := tls.Server(raw, p.conf)
	ctx, cancel := context.WithTimeout(p.ctx, 2*DialTimeout)
	err := c.HandshakeContext(ctx)
	cancel()
	if err != nil {
		if host, _, _ := net.SplitHostPort(raw.RemoteAddr().String()); p.seldom("refused ", host) {
			p.log.Warn("rejected connection without a valid cluster certificate", "from", raw.RemoteAddr(), "error", err)
		}
		return
	}
	from := cluster.NodeID(NodeOf(c.ConnectionState()))
	cert := c.ConnectionState().PeerCertificates[0]
	if !p.admits(cert) {
		if p.seldom("no member ", string(from)) {
			p.log.Warn("ignoring messages from a non-member", "node", from, "from", raw.RemoteAddr())
		}
		return
	}
	r := bufio.NewReader(c)
	_ = c.SetReadDeadline(time.Now().Add(FirstByteTimeout))
	who, err := decodeHandshake(r)
	if err != nil || p.Accept != nil && !p.Accept(who) {
		return
	}
	l := p.admit(from, who)
	if l == nil {
		p.log.Error("duplicate node name; rejecting the newer agent", "node", from, "at", raw.RemoteAddr())
		_ = c.SetWriteDeadline(time.Now().Add(writeUntil))
		_, _ = c.Write([]byte{duplicateName})
		return
	}
	defer p.leave(l)
	if k := p.link(from); k != nil && who.CallsBack && p.mux != nil {
		defer k.routes.offer(c)()
	}
	in := decoder{r: r}
	for {
		_ = c.SetReadDeadline(time.Now().Add(readUntil))
		m, err := in.next()
		newer := errors.Is(err, errUnknownKind)
		if err != nil && !newer || !p.admits(cert) || !p.heard(l) {
			return
		}
		if newer {
			continue
		}
		p.tell(cluster.Received{From: from, Message: m})
	}
}

func (p *Peers) hold(c net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open[c] = true
	if p.ctx.Err() != nil {
		_ = c.Close()
	}
}

func (p *Peers) drop(c net.Conn) {
	_ = c.Close()
	p.mu.Lock()
	delete(p.open, c)
	p.mu.Unlock()
}

// Close ends all connections.
func (p *Peers) Close() {
	p.end()
	p.mu.Lock()
	if p.listen != nil {
		_ = p.listen.Close()
	}
	for c := range p.open {
		_ = c.Close()
	}
	p.mu.Unlock()
	p.work.Wait()
}

// Formats returns the format that each connected peer announced, and this agent's.
func (p *Peers) Formats() map[cluster.NodeID]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := map[cluster.NodeID]int{p.self: p.Handshake.Format}
	for id, l := range p.processes {
		if l.conns > 0 {
			out[id] = l.Format
		}
	}
	return out
}
