//go:build linux

// Package relay copies bytes between pairs of sockets on a few epoll loops. A message costs one
// epoll event, one read and one write. An idle pair has no goroutine and no buffer.
package relay

import (
	"bytes"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

const bufferSize = 64 << 10

// Relay is a set of loops.
type Relay struct {
	loops []*loop
	next  atomic.Uint32
	work  sync.WaitGroup
}

type loop struct {
	epoll, wake int

	mu     sync.Mutex // guards the fields below and every Pair of this loop
	ends   map[int32]*end
	closed bool
}

// Pair is a client's socket joined to a server's.
type Pair struct {
	loop           *loop
	client, server end
	admit          func() bool
	done           func()
	closed         bool
}

type end struct {
	pair    *Pair
	peer    *end
	fd      int
	events  uint32 // registered with epoll
	pending []byte // read from peer and not yet written; peer is not read meanwhile
	eof     bool   // this end is no longer read
}

// New starts n loops. The caller must call Close.
func New(n int) (*Relay, error) {
	r := &Relay{}
	for range n {
		l, err := newLoop()
		if err != nil {
			r.Close()
			return nil, err
		}
		r.loops = append(r.loops, l)
		r.work.Go(l.run)
	}
	return r, nil
}

func newLoop() (l *loop, err error) {
	l = &loop{ends: map[int32]*end{}}
	if l.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return nil, err
	}
	if l.wake, err = unix.Eventfd(0, unix.EFD_CLOEXEC); err != nil {
		return nil, errors.Join(err, unix.Close(l.epoll))
	}
	if err := unix.EpollCtl(l.epoll, unix.EPOLL_CTL_ADD, l.wake, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(l.wake)}); err != nil {
		return nil, errors.Join(err, unix.Close(l.epoll), unix.Close(l.wake))
	}
	return l, nil
}

// Close resets all pairs and stops the loops.
func (r *Relay) Close() {
	for _, l := range r.loops {
		l.mu.Lock()
		l.closed = true
		for _, e := range l.ends {
			e.pair.close(true)
		}
		l.mu.Unlock()
		_, _ = unix.Write(l.wake, []byte{1, 0, 0, 0, 0, 0, 0, 0})
	}
	r.work.Wait()
	for _, l := range r.loops {
		_, _ = unix.Close(l.epoll), unix.Close(l.wake)
	}
}

// Join takes over both connections, also if it fails, and sends first to the server ahead of the
// client's other bytes. Unless it fails, done is called on a new goroutine when the pair has ended.
// admit is asked before any later bytes of the client pass, and false resets the pair. It must not block.
func (r *Relay) Join(client, server *net.TCPConn, first []byte, admit func() bool, done func()) (*Pair, error) {
	l := r.loops[int(r.next.Add(1))%len(r.loops)]
	clientFD, clientErr := detach(client)
	serverFD, serverErr := detach(server)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := errors.Join(clientErr, serverErr); err != nil || l.closed {
		_, _ = unix.Close(clientFD), unix.Close(serverFD)
		return nil, errors.Join(err, net.ErrClosed)
	}
	p := &Pair{loop: l, admit: admit, done: done}
	p.client = end{pair: p, peer: &p.server, fd: clientFD}
	p.server = end{pair: p, peer: &p.client, fd: serverFD}
	l.ends[int32(clientFD)], l.ends[int32(serverFD)] = &p.client, &p.server
	if len(first) > 0 {
		p.server.write(first)
	}
	p.watch()
	return p, nil
}

// detach closes c and returns a non-blocking duplicate of its socket, or -1.
func detach(c *net.TCPConn) (int, error) {
	defer c.Close() //nolint:errcheck // the duplicate keeps the socket open
	raw, err := c.SyscallConn()
	if err != nil {
		return -1, err
	}
	fd := -1
	controlErr := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	return fd, errors.Join(controlErr, err)
}

// Reset aborts both connections. Nothing is relayed after it returns.
func (p *Pair) Reset() {
	p.loop.mu.Lock()
	defer p.loop.mu.Unlock()
	p.close(true)
}

func (p *Pair) close(reset bool) {
	if p.closed {
		return
	}
	p.closed = true
	for _, e := range []*end{&p.client, &p.server} {
		if reset {
			_ = unix.SetsockoptLinger(e.fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		}
		_ = e.register(0) // closing is not enough while a forked child holds the socket
		delete(p.loop.ends, int32(e.fd))
		_ = unix.Close(e.fd)
		e.pending = nil
	}
	go p.done()
}

// watch registers the events that each end waits for now.
func (p *Pair) watch() {
	for _, e := range [...]*end{&p.client, &p.server} {
		var events uint32
		if e.readable() {
			events |= unix.EPOLLIN
		}
		if e.pending != nil {
			events |= unix.EPOLLOUT
		}
		if !p.closed && e.register(events) != nil {
			p.close(true)
		}
	}
}

func (e *end) readable() bool { return !e.eof && e.peer.pending == nil }

// register removes an end that waits for nothing, because epoll always reports a hang-up.
func (e *end) register(events uint32) error {
	op := unix.EPOLL_CTL_MOD
	switch {
	case events == e.events:
		return nil
	case events == 0:
		op = unix.EPOLL_CTL_DEL
	case e.events == 0:
		op = unix.EPOLL_CTL_ADD
	}
	e.events = events
	return unix.EpollCtl(e.pair.loop.epoll, op, e.fd, &unix.EpollEvent{Events: events, Fd: int32(e.fd)})
}

func (l *loop) run() {
	events, buffer := make([]unix.EpollEvent, 128), make([]byte, bufferSize)
	for {
		n, _ := unix.EpollWait(l.epoll, events, -1) // only a signal makes it fail
		l.mu.Lock()
		if l.closed {
			l.mu.Unlock()
			return
		}
		// An event may be for an earlier socket with the same number, so only a read or write is believed.
		for _, event := range events[:max(n, 0)] {
			e := l.ends[event.Fd]
			if e == nil {
				continue
			}
			if e.pending != nil {
				e.write(e.pending)
			}
			if !e.pair.closed && e.readable() {
				e.read(buffer)
			}
			e.pair.watch()
		}
		l.mu.Unlock()
	}
}

func (e *end) read(buffer []byte) {
	switch n, errno := transfer(unix.SYS_RECVFROM, e.fd, buffer); {
	case errno == unix.EAGAIN, errno == unix.EINTR:
	case errno != 0, n > 0 && e == &e.pair.client && !e.pair.admit():
		e.pair.close(true)
	case n > 0:
		e.peer.write(buffer[:n])
	case e == &e.pair.server:
		e.pair.close(false)
	default: // a client that has stopped sending may still wait for its results
		e.eof = true
		_ = unix.Shutdown(e.peer.fd, unix.SHUT_WR)
	}
}

func (e *end) write(b []byte) {
	n, errno := transfer(unix.SYS_SENDTO, e.fd, b)
	switch {
	case errno == unix.EAGAIN, errno == unix.EINTR:
		n = 0
	case errno != 0 && e == &e.pair.server: // its last error message may still be unread
		e.pending, e.peer.eof = nil, true
		return
	case errno != 0:
		e.pair.close(true)
		return
	}
	switch {
	case n == len(b):
		e.pending = nil
	case e.pending == nil:
		e.pending = bytes.Clone(b[n:])
	default:
		e.pending = b[n:]
	}
}

// transfer bypasses the scheduler, which is safe because the sockets never block.
func transfer(call uintptr, fd int, b []byte) (int, syscall.Errno) {
	n, _, errno := unix.RawSyscall6(call, uintptr(fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)), unix.MSG_NOSIGNAL, 0, 0)
	return int(n), errno
}
