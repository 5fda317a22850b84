package proxy

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// defaultBridge has the address that Docker calls host-gateway. Containers on every bridge network reach it.
const defaultBridge = "docker0"

// dockerBridge matches the interfaces of Docker's bridge networks.
var dockerBridge = regexp.MustCompile(`^(` + defaultBridge + `|br-[0-9a-f]{12})$`)

// bridgeNetworks returns this host's IPv4 addresses on the interfaces that match.
func bridgeNetworks(matches func(name string) bool) (networks []netip.Prefix) {
	interfaces, _ := net.Interfaces() // after an error, nobody is admitted
	for _, i := range interfaces {
		if !matches(i.Name) {
			continue
		}
		addresses, _ := i.Addrs()
		for _, a := range addresses {
			if network, err := netip.ParsePrefix(a.String()); err == nil && network.Addr().Is4() {
				networks = append(networks, network)
			}
		}
	}
	return networks
}

// containerListener admits only this host's containers. A neighbour can route packets to the
// bridge's address too, but cannot complete a handshake from an address behind a bridge.
type containerListener struct {
	net.Listener
	log *slog.Logger
}

func (l containerListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		client := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
		if slices.ContainsFunc(bridgeNetworks(dockerBridge.MatchString), func(n netip.Prefix) bool { return n.Contains(client) }) {
			return c, nil
		}
		l.log.Debug("refused a client that is on none of Docker's bridge networks", "client", client)
		_ = c.Close()
	}
}

// acceptContainers serves the port of a loopback listener on Docker's bridge too, until ctx ends. Docker may start later.
func (p *proxy) acceptContainers(ctx context.Context, beside net.Listener, serve func(net.Conn)) {
	local := beside.Addr().(*net.TCPAddr).AddrPort()
	if !p.o.Config.Containers || !local.Addr().Unmap().IsLoopback() {
		return
	}
	for first := true; first || wait.Sleep(ctx, 500*time.Millisecond); first = false {
		networks := bridgeNetworks(func(name string) bool { return name == defaultBridge })
		if len(networks) == 0 {
			if first {
				p.log.Info("waiting for Docker's bridge", "interface", defaultBridge)
			}
			continue
		}
		address := netip.AddrPortFrom(networks[0].Addr(), local.Port()).String()
		l, err := (&net.ListenConfig{KeepAliveConfig: keepAlive}).Listen(ctx, "tcp", address)
		if err != nil {
			p.log.Error("cannot listen for containers", "listen", address, "error", err)
			wait.Sleep(ctx, 10*time.Second)
			continue
		}
		p.log.Info("proxy is listening for containers", "listen", address)
		context.AfterFunc(ctx, func() { _ = l.Close() })
		p.accept(ctx, containerListener{l, p.log}, serve)
		return
	}
}
