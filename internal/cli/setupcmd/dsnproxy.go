//go:build linux

package setupcmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/dsn"
	"github.com/holdfast-db/holdfast/internal/proxy"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

var errNoProxy = errors.New("no proxy is running: start `holdfast proxy`, or name its address with --proxy HOST:PORT")

// proxyChoice is what the flags of `holdfast dsn` say about the proxy.
type proxyChoice struct {
	address            string // empty, anyProxy or host:port
	pool, direct, read bool
}

// installedProxyFile returns the only proxy.yaml of an application's host, or "" if there is an agent to ask.
func installedProxyFile(env command.Env) string {
	agents, _ := filepath.Glob("/run/holdfast/*/admin.sock") // the patterns are valid
	proxies, _ := filepath.Glob("/etc/holdfast/*/proxy.yaml")
	if len(proxies) != 1 || len(agents) > 0 || localnode.ConfigFile(env, "") != "" {
		return ""
	}
	return proxies[0]
}

// find returns the proxy's port, or nil if the strings are to name the members.
func (c proxyChoice) find(ctx context.Context, env command.Env, f *localnode.Agent) (*dsn.Proxy, error) {
	file, err := loadProxyFile(env, f.Config)
	if err != nil || file == nil && c.address == "" {
		return nil, err
	}
	host, _ := os.Hostname()
	var s api.Status
	if file != nil {
		s.Proxies = c.proxiesOf(ctx, env, file, host)
	} else {
		s, err = f.Status(ctx, env)
	}
	s.Proxies = slices.DeleteFunc(s.Proxies, func(p protocol.Proxy) bool { return !p.Connected })
	if c.address != "" && c.address != anyProxy {
		if c.direct && admin.DescribePort(c.address, s.Proxies).Pooled {
			return nil, fmt.Errorf("--direct: %s is a pooled port; name the address of --direct-listen, or none", c.address)
		}
		return c.at(s.Proxies)
	}
	if err != nil {
		return nil, fmt.Errorf("%w. Or name the proxy: --proxy HOST:PORT", err)
	}
	if len(s.Proxies) == 0 {
		return nil, command.InfraError(errNoProxy)
	}
	return c.portOf(s.Proxies[max(0, slices.IndexFunc(s.Proxies, func(p protocol.Proxy) bool { return p.Host == host }))], s.Proxies)
}

// proxiesOf returns the proxies that run on this host with a file's credential, because their flags
// override the file. Without any, it describes the one that the file alone would start.
func (c proxyChoice) proxiesOf(ctx context.Context, env command.Env, file *config.Proxy, host string) []protocol.Proxy {
	var running []protocol.Proxy
	if file.ReadCredential(config.ReadFile) == nil {
		if conf, err := pki.ProxyClientTLS([]byte(file.CA)); err == nil {
			running = slices.DeleteFunc(proxy.Running(ctx, file, conf), func(p protocol.Proxy) bool { return !p.Connected })
		}
	}
	if local := slices.DeleteFunc(slices.Clone(running), func(p protocol.Proxy) bool { return p.Host != host }); len(local) > 0 {
		if i := slices.IndexFunc(local, func(p protocol.Proxy) bool { return p.Listen == file.Listen }); i > 0 {
			local[0], local[i] = local[i], local[0]
		}
		return local
	}
	fmt.Fprintln(env.Stderr, "Warning: the agents list no proxy with this file on this host, so the strings follow the file and not the proxy's flags.")
	p := protocol.Proxy{Connected: true, Report: protocol.Report{Host: host, Listen: file.Listen, ReadListen: file.ReadListen, DirectListen: file.DirectListen}}
	if file.Pool || c.pool {
		p.Pooler = &protocol.Pooler{} // its flags are unknown
	}
	return []protocol.Proxy{p}
}

// at describes the given address by the running proxies that use its port.
func (c proxyChoice) at(running []protocol.Proxy) (*dsn.Proxy, error) {
	host, port, err := net.SplitHostPort(c.address)
	if n, _ := strconv.Atoi(port); err != nil || host == "" || n < 1 || n > 65535 {
		return nil, fmt.Errorf("--proxy %s: use host:port, such as 127.0.0.1:6432", c.address)
	}
	p := admin.DescribePort(c.address, running)
	p.Pooled = (p.Pooled || c.pool) && !c.direct && !c.read
	p.Isolated = p.Isolated && p.Pooled
	return p, nil
}

func (c proxyChoice) portOf(p protocol.Proxy, running []protocol.Proxy) (*dsn.Proxy, error) {
	address, flag := p.Listen, ""
	if c.read {
		address, flag = p.ReadListen, "--read-listen"
	} else if c.direct && p.Pooler != nil {
		address, flag = p.DirectListen, "--direct-listen"
	}
	if address == "" {
		return nil, fmt.Errorf("the proxy on %s has no such port: start it with %s", p.Host, flag)
	}
	c.address = admin.ProxyAddress(p, address)
	return c.at(running)
}
