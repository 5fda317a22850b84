package sqlite

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/link"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// openPorts listens, unless this process has done so as a guest.
func (n *node) openPorts(ctx context.Context) (err error) {
	if n.stopPorts == nil {
		n.stopPorts, err = n.servePorts(ctx)
	}
	return err
}

// closePorts may be called again.
func (n *node) closePorts() {
	n.host.StandIn.Close()
	if n.stopPorts != nil {
		n.stopPorts()
		n.stopPorts = nil
	}
}

// servePorts listens at --listen, and for the other hosts.
func (n *node) servePorts(ctx context.Context) (stop func(), err error) {
	if n.options.Listen == "" {
		_, stop, err = n.serveLink(ctx, nil)
		return stop, err
	}
	address, err := net.ResolveTCPAddr("tcp", n.options.Listen)
	if err != nil {
		return nil, errkind.Invalid("--listen: %w; write it like 127.0.0.1:7481", err)
	}
	if !address.IP.IsLoopback() && n.host.Token == "" {
		return nil, errkind.Invalid("--listen %s is not a loopback address, so it needs --token-file", n.options.Listen)
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address.String())
	if err != nil {
		return nil, err
	}
	links, stopLink, err := n.serveLink(ctx, listener.Addr().(*net.TCPAddr))
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	stopMonitoring := serveOn(ctx, listener, n.monitoringRoutes(links))
	return func() {
		stopMonitoring()
		stopLink()
	}, nil
}

func serveOn(ctx context.Context, listener net.Listener, routes http.Handler) (stop func()) {
	server := routine.NewServer(routes)
	go func() { _ = server.Serve(listener) }()
	return func() {
		routine.StopServer(ctx, server)
		_ = listener.Close() // Serve may not have begun
	}
}

// serveLink lets the other hosts reach this one. It shares the monitoring port if they can reach that, and returns the handler for it.
func (n *node) serveLink(ctx context.Context, monitoring *net.TCPAddr) (handler http.HandlerFunc, stop func(), err error) {
	identity, err := link.NewIdentity()
	if err != nil {
		return nil, nil, err
	}
	n.host.Dial, n.host.LinkKey, handler = identity.Dial, identity.Key, identity.Handler(n.host.ServeLink)
	if monitoring != nil && sharesPort(monitoring, n.host.PeerAddress) {
		n.host.LinkAddresses = link.Addresses(monitoring)
		if n.host.PeerAddress != "" {
			n.host.LinkAddresses = []string{n.host.PeerAddress}
		}
		return handler, func() {}, nil
	}
	listener, addresses, err := link.Listen(ctx, n.host.PeerAddress)
	if err != nil {
		return nil, nil, errkind.Invalid("listen for the other hosts: %w; give --peer-address an address of this host with a free port, or name the local address in --listen", err)
	}
	n.host.LinkAddresses = addresses
	routes := http.NewServeMux()
	routes.Handle("GET "+link.Route, handler)
	return handler, serveOn(ctx, listener, routes), nil
}

// sharesPort reports whether other hosts reach the monitoring port. A peer address without a port, or with several, never leads there.
func sharesPort(monitoring *net.TCPAddr, peerAddress string) bool {
	if _, err := link.ParseRange(peerAddress); err == nil {
		return false
	}
	peer, err := netip.ParseAddrPort(peerAddress)
	if err == nil && peer.Port() == 0 {
		return false
	}
	return !monitoring.IP.IsLoopback() || err == nil && peer.Addr().IsLoopback()
}
