package localcluster

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Proxy is a `holdfast proxy` process that uses the first node's certificate.
type Proxy struct {
	Address string // host:port that leads to the primary
	child
}

// startProxy returns once the agents list the proxy as routing.
func (c *Cluster) startProxy(ctx context.Context) error {
	_, text, _ := net.SplitHostPort(c.Nodes[0].Address) // a kept cluster keeps its ports
	first, _ := strconv.Atoi(text)
	port, dir := first+proxyOffset, filepath.Join(c.Dir, "proxy")
	c.created = append(c.created, dir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	p := &Proxy{Address: address(port), child: child{title: "the proxy", files: filepath.Join(dir, "proxy"), o: c.o}}
	p.args = []string{"proxy", "--config", c.Nodes[0].ConfigFile(), "--state", dir, "--listen", p.Address, "--read-listen", address(port + 1)}
	if c.o.Pool {
		p.args = append(p.args, "--pool", "--direct-listen", address(port+2))
	}
	c.Proxy = p
	if err := p.start(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, readyTimeout, errors.New("the proxy did not start: run `holdfast cluster demo --keep` and read proxy/proxy.log"))
	defer cancel()
	err := wait.Until(ctx, pollInterval/4, func() bool {
		s, _ := c.Status(ctx)
		return p.exited() || slices.ContainsFunc(s.Proxies, func(x protocol.Proxy) bool { return x.Listen == p.Address && x.Connected && x.Problem == "" })
	})
	return cmp.Or(p.exitError(), err)
}
