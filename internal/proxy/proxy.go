// Package proxy gives applications one address that always leads to the cluster's primary. The
// agents push the topology to it. It holds new connections while there is no primary, resets those
// to a deposed one, and never replays a statement. DESIGN.md has the reasons.
package proxy

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/proxy/pool"
	"github.com/holdfast-db/holdfast/internal/proxy/relay"
)

// Options configure Run.
type Options struct {
	Config    *config.Proxy                 // validated
	TLS       func() (*tls.Config, error)   // for a member's certificate, in place of Config.CA; called for each connection
	Reload    func() (*config.Proxy, error) // reads the files again; may be nil
	StateFile string                        // its directory also holds the pool's long statements
	HTTPToken string
	Host      string
	Version   string
	Log       *slog.Logger
	Listening func() // called once the ports are open; may be nil
}

// ErrRefused means that the cluster will not serve this proxy, or that a port is taken.
var ErrRefused = errors.New("refused")

type proxy struct {
	o           Options
	log         *slog.Logger
	holdTimeout time.Duration
	fail        context.CancelCauseFunc // ends Run
	work        sync.WaitGroup

	router      *router
	relay       *relay.Relay
	pool        *pool.Pool // nil without pooling
	metrics     metrics
	credential  atomic.Pointer[heldCredential]
	certificate *certificate
	clientTLS   *tls.Config
	refusalLog  atomic.Int64 // the last five-second interval in which a refusal was logged

	clients, pooled, waiting, excess slots
	lastDial                         atomic.Pointer[dialResult]
	started                          atomic.Bool // it has known a writable primary
	leaving                          atomic.Bool
	disconnects                      disconnects
}

// slots counts a limited resource.
type slots struct {
	limit int64
	used  atomic.Int64
}

func (s *slots) take() bool {
	if s.used.Add(1) > s.limit {
		s.give()
		return false
	}
	return true
}

func (s *slots) give() { s.used.Add(-1) }

func (s *slots) full() bool { return s.used.Load() >= s.limit }

// Run serves until ctx ends or the credential is revoked. Pooled transactions get a moment to finish.
func Run(ctx context.Context, o Options) error {
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	p, err := newProxy(serving, o)
	if err != nil {
		return err
	}
	defer p.close()
	defer stop() // before close waits
	listeners, err := p.listen(ctx)
	if err != nil {
		return err
	}
	stopping, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	p.fail = fail

	open := func(l net.Listener, serve func(net.Conn)) {
		p.work.Go(func() { p.accept(serving, l, serve) })
		p.work.Go(func() { p.acceptContainers(stopping, l, serve) })
	}
	if p.pool != nil {
		open(listeners[portPooled], func(c net.Conn) { p.servePooled(serving, c) })
		p.work.Go(func() { p.pool.Run(serving) })
		p.work.Go(func() { p.followDrains(serving) })
	}
	for _, kind := range []portKind{portWrite, portRead} {
		if l, connect := listeners[kind], p.connectTo(kind, nil); l != nil {
			open(l, func(c net.Conn) { p.serveClient(serving, c, kind, connect) })
		}
	}
	if l := listeners[portHTTP]; l != nil {
		server := &http.Server{Handler: p.routes(), ReadHeaderTimeout: refusalTimeout, IdleTimeout: 2 * time.Minute}
		p.work.Go(func() { _ = server.Serve(l) })
		defer server.Close() //nolint:errcheck // shutting down
	}
	for _, task := range []func(context.Context){p.watchAgents, p.saveState, p.monitor, p.awaitStart} {
		p.work.Go(func() { task(serving) })
	}
	p.log.Info("proxy is listening", "cluster", o.Config.Cluster, "listen", o.Config.Listen, "pool", o.Config.Pool)
	if o.Listening != nil {
		o.Listening()
	}

	<-stopping.Done()
	p.leaving.Store(true)
	for _, l := range listeners {
		_ = l.Close()
	}
	if p.pool != nil {
		finishing, cancel := context.WithTimeout(serving, stopTimeout)
		defer cancel()
		p.pool.Stop(finishing)
	}
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(stopping)
}

func newProxy(ctx context.Context, o Options) (_ *proxy, err error) {
	c := o.Config
	p := &proxy{o: o, log: o.Log}
	p.useCredential(credential{c.Token, c.CA})
	p.holdTimeout, _ = config.ParseDuration(c.HoldTimeout)
	maxLag, _ := config.ParseBytes(c.MaxLag)
	top, err := loadState(o.StateFile)
	if err != nil {
		p.log.Warn("cannot read the saved epoch and members; starting without them", "file", o.StateFile, "error", err)
	}
	p.router = newRouter(rand.Text(), top, maxLag, p.log)
	p.clients.limit, p.waiting.limit, p.excess.limit = p.fitFileLimit(int64(c.MaxConnections)), int64(c.MaxWaiting), excessSlots
	p.pooled.limit = p.clients.limit

	if p.certificate, err = newCertificate(c.PoolTLS.Cert, c.PoolTLS.Key, c.PoolTLS.CA, p.log, time.Now()); err != nil {
		return nil, err
	}
	p.clientTLS = &tls.Config{GetCertificate: p.certificate.get, MinVersion: tls.VersionTLS12, NextProtos: []string{"postgresql"}}
	if p.relay, err = relay.New(min(max(runtime.GOMAXPROCS(0)/2, 1), 8)); err != nil {
		return nil, fmt.Errorf("start the relay: %w", err)
	}
	if c.Pool {
		p.pool = p.newPool(ctx)
	}
	p.metrics = newMetrics(p)
	return p, nil
}

func (p *proxy) close() {
	p.work.Wait()
	if p.pool != nil {
		p.pool.Wait()
	}
	p.relay.Close()
}

// fitFileLimit lowers a limit of clients to what the process can open.
func (p *proxy) fitFileLimit(clients int64) int64 {
	const reserve = 2*excessSlots + 256
	var files syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) != nil {
		return clients
	}
	each := int64(2)
	if c := p.o.Config; c.Pool && c.DirectListen+c.ReadListen != "" { // the limit applies twice
		each = 4
	}
	if fits := max((int64(min(files.Cur, 1<<30))-reserve)/each, 1); fits < clients {
		p.log.Warn("lowering max_connections to fit the limit of open files; raise LimitNOFILE or ulimit -n", "max_connections", fits)
		return fits
	}
	return clients
}

// portHTTP is the key of the HTTP listener.
const portHTTP portKind = "http"

func (p *proxy) listen(ctx context.Context) (map[portKind]net.Listener, error) {
	c := p.o.Config
	addresses := map[portKind]string{portWrite: c.Listen, portRead: c.ReadListen, portHTTP: c.HTTP.Listen}
	if c.Pool {
		addresses[portPooled], addresses[portWrite] = c.Listen, c.DirectListen
	}
	listeners := map[portKind]net.Listener{}
	for kind, address := range addresses {
		if address == "" {
			continue
		}
		l, err := (&net.ListenConfig{KeepAliveConfig: keepAlive}).Listen(ctx, "tcp", address)
		if err != nil {
			for _, l := range listeners {
				_ = l.Close()
			}
			return nil, fmt.Errorf("%w: cannot listen on %s: %w; choose another address, or see `ss -ltnp`", ErrRefused, address, cause(err))
		}
		listeners[kind] = l
	}
	return listeners, nil
}

func (p *proxy) awaitStart(ctx context.Context) {
	for ctx.Err() == nil && !p.started.Load() {
		top, changed := p.router.view()
		if top.open {
			p.started.Store(true)
			return
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}
