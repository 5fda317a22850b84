package sqlite

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// wire is a TCP proxy through which the standbys reach a host's link.
type wire struct {
	*site
	listener *net.TCPListener
	target   string
	silent   atomic.Bool
	delay    atomic.Int64           // of each read, in nanoseconds
	uplink   atomic.Pointer[uplink] // nil without a limit

	mu    sync.Mutex
	reset context.CancelFunc // closes the connections so far
	era   context.Context
}

// wired puts a proxy in front of the host's link.
func (h *host) wired() *host {
	var config net.ListenConfig
	config.SetMultipathTCP(false) // which takes no socket filter
	listener, err := config.Listen(h.Context(), "tcp", fmt.Sprint("127.0.0.1:", testenv.Port(h)))
	h.check(err)
	h.Cleanup(func() { _ = listener.Close() })
	h.wire = &wire{site: h.site, listener: listener.(*net.TCPListener), target: h.address}
	h.wire.dropConnections()
	go h.wire.accept()
	return h
}

func (w *wire) address() string { return w.listener.Addr().String() }

func (w *wire) accept() {
	for {
		conn, err := w.listener.Accept()
		if err != nil {
			return
		}
		w.mu.Lock()
		go w.carry(w.era, conn)
		w.mu.Unlock()
	}
}

func (w *wire) carry(ctx context.Context, from net.Conn) {
	ctx, end := context.WithCancel(ctx)
	defer end()
	context.AfterFunc(ctx, func() { _ = from.Close() })
	to, err := new(net.Dialer).DialContext(ctx, "tcp", w.target)
	if err != nil {
		return
	}
	context.AfterFunc(ctx, func() { _ = to.Close() })
	go func() { w.pump(ctx, to, from); end() }()
	w.pump(ctx, from, to)
}

// pump holds data back while the wire is silent, and the end of the connection too.
func (w *wire) pump(ctx context.Context, to, from net.Conn) {
	for buffer := make([]byte, 64<<10); ; {
		n, readErr := from.Read(buffer)
		time.Sleep(time.Duration(w.delay.Load()))
		if u := w.uplink.Load(); u != nil {
			u.carry(n)
		}
		for w.silent.Load() && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		_, writeErr := to.Write(buffer[:n])
		if readErr != nil || writeErr != nil {
			return
		}
	}
}

// dropConnections closes the present connections, and accepts new ones.
func (w *wire) dropConnections() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.reset != nil {
		w.reset()
	}
	w.era, w.reset = context.WithCancel(w.Context())
}

// cut makes the wire silent. A socket filter drops the packets of new connections, because a
// connection that is accepted and never answered is the sign of a busy host, not of a dead one.
func (w *wire) cut() {
	w.silent.Store(true)
	w.check(w.control(func(fd int) error {
		dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	}))
}

func (w *wire) repair() {
	if w.silent.Swap(false) {
		w.check(w.control(func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) }))
	}
}

func (w *wire) control(change func(fd int) error) error {
	raw, err := w.listener.SyscallConn()
	if err != nil {
		return err
	}
	var changeErr error
	err = raw.Control(func(fd uintptr) { changeErr = change(int(fd)) })
	return errors.Join(err, changeErr)
}

// silenceBucket leaves every request of the host to the bucket unanswered, until reconnect.
func (h *host) silenceBucket() { h.filter(func(*http.Request) bool { return h.swallow() }) }

// isolate cuts the host off from the bucket, and its standbys from it.
func (h *host) isolate() (undo func()) {
	h.silenceBucket()
	h.wire.cut()
	return func() {
		h.wire.repair()
		h.reconnect()
	}
}

// cutLinks keeps every standby from reaching any primary. The bucket stays within reach.
func (g *group) cutLinks() (undo func()) {
	for _, h := range g.hosts {
		h.wire.cut()
	}
	return func() {
		for _, h := range g.hosts {
			h.wire.repair()
		}
	}
}
