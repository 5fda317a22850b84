package deploy

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// proxyHost is an application's host. It gets holdfast as a witness does, and no PostgreSQL.
type proxyHost struct {
	*node
	clusterdir.Proxy
	named       bool          // by this run's options, and not only by the directory
	turnOn      bool          // this run's options ask for containers
	runsWithout bool          // the running proxy has read a file without that key
	text        []byte        // its proxy.yaml, if it has one
	settings    *config.Proxy // the same
}

func (p *proxyHost) file() string { return p.config.Identity + "/proxy.yaml" }

// loadProxies adds the options' hosts to those that the directory remembers.
func (d *Deployment) loadProxies() error {
	for _, target := range d.ForgetProxies {
		if !d.access.ForgetProxy(target) {
			return fmt.Errorf("--forget-proxy %s: %s does not list that host", target, filepath.Join(d.Dir, clusterdir.AccessFile))
		}
	}
	for _, target := range d.Proxies {
		if err := remote.CheckTarget(target); err != nil {
			return fmt.Errorf("--proxy: %w", err)
		}
		d.access.AddProxy(clusterdir.Proxy{Target: target, Containers: d.Containers})
	}
	cluster := d.nodes[0].config.Cluster
	for _, p := range d.access.Proxies {
		n := &node{Member: config.Member{Name: p.Target, Witness: true}, isProxy: true, ssh: d.access.Host(p.Target),
			config: &config.Node{Cluster: cluster, Identity: "/etc/holdfast/" + cluster, State: "/var/lib/holdfast-proxy-" + cluster}}
		if named := slices.Contains(d.Proxies, p.Target); named || len(d.Only) == 0 {
			d.proxies = append(d.proxies, &proxyHost{node: n, Proxy: p, named: named, turnOn: named && d.Containers})
		}
	}
	return nil
}

func (p *proxyHost) inspect(ctx context.Context) error {
	if err := p.node.inspect(ctx); err != nil {
		return err
	}
	p.found.ours = false // a member's certificate may be there
	text, err := p.ssh.Script(ctx, `[ ! -e "$1" ] || cat "$1"`, p.file())
	if err != nil || text == "" {
		return err
	}
	p.text = []byte(text)
	if p.settings, err = config.ParseProxy(p.Name+":"+p.file(), p.text); err != nil {
		return err
	}
	if p.turnOn { // an earlier run may have ended before its restart
		out, err := p.ssh.Script(ctx, `[ ! -f "$1" ] || grep -q '^containers: true' "$1" || echo lacks`, "/run/credentials/"+p.unit()+"/proxy.yaml")
		if err != nil {
			return err
		}
		p.runsWithout = out != ""
	}
	return p.settings.ReadCredential(func(name string) ([]byte, error) {
		text, err := p.ssh.Run(ctx, "cat", "--", name)
		return []byte(text), err
	})
}

// checkProxies returns the steps on the application's hosts. One that is down does not hold up the members.
func (d *Deployment) checkProxies(ctx context.Context) (plan []string, err error) {
	failures := make([]error, len(d.proxies))
	_ = remote.Each(d.proxies, func(i int, p *proxyHost) error {
		failures[i] = p.inspect(ctx)
		return nil
	})
	var reached []*proxyHost
	for i, p := range d.proxies {
		if failures[i] != nil && p.named {
			return nil, fmt.Errorf("no host was changed:\n%w", failures[i])
		} else if failures[i] != nil {
			d.warn("the proxy on %s was left out: %v. If that host is gone, add --forget-proxy %[1]s", p.Name, failures[i])
			continue
		}
		if problem := d.proxyProblem(ctx, p); problem != "" {
			return nil, fmt.Errorf("%w, and no host was changed:\n  %s: %s", ErrRefused, p.Name, problem)
		}
		for _, s := range d.proxySteps(p) {
			plan = append(plan, p.Name+": "+s.what)
		}
		reached = append(reached, p)
	}
	d.proxies = reached
	return plan, nil
}

// leavesAlone reports whether a proxy that is set up stays as it is. A person may have stopped it, or run it another way.
func (d *Deployment) leavesAlone(p *proxyHost) bool {
	upgrades := d.Upgrade && p.found.unit
	return !p.named && p.settings != nil && !upgrades
}

func (d *Deployment) proxyProblem(ctx context.Context, p *proxyHost) string {
	switch {
	case d.leavesAlone(p):
		return ""
	case !p.found.Systemd:
		return "systemd is not running; start the proxy yourself, as docs/cluster/proxy.md describes"
	case p.settings != nil && !pki.SameCluster([]byte(p.settings.CA), d.nodes[0].ca):
		return p.file() + " is of another cluster; move it away, and stop " + p.unit()
	case p.settings == nil && !p.found.active && slices.Contains(p.found.Listening, portOf(config.DefaultProxyListen)):
		return "the port of " + config.DefaultProxyListen + " is in use; write " + p.file() + " with `holdfast proxy issue`, and set another listen in it"
	case p.lacksContainers() && p.found.version != "" && !d.Upgrade:
		if _, err := p.ssh.Run(ctx, "holdfast", "proxy", "--containers", "--help"); err != nil {
			return "its holdfast cannot serve containers; add --upgrade"
		}
	}
	return d.programProblem(p.node)
}

// lacksContainers reports whether to turn that setting on. Only a flag changes a file that exists.
func (p *proxyHost) lacksContainers() bool {
	if p.settings == nil {
		return p.Containers
	}
	return p.turnOn && !p.settings.Containers
}

// agentsSteps replace a list that has former members. A running proxy follows the members by itself, so it needs no restart.
func (d *Deployment) agentsSteps(p *proxyHost) []step {
	installed := p.settings != nil && p.found.unit && pki.SameCluster([]byte(p.settings.CA), d.nodes[0].ca)
	if !installed || len(d.agents) == 0 || !api.ListsFormerMember(p.settings.Agents, d.agents) {
		return nil
	}
	return []step{{"list the current members in " + p.file(), func(ctx context.Context) error {
		text, err := config.WithAgents(p.Name+":"+p.file(), p.text, d.agents)
		if err != nil {
			d.warn("%v", err)
			return nil
		}
		p.text = text
		return p.put(ctx, p.file(), text, 0o600)
	}}}
}

func (d *Deployment) proxySteps(p *proxyHost) []step {
	if d.leavesAlone(p) {
		return d.agentsSteps(p)
	}
	steps := slices.Concat(d.agentsSteps(p), d.programSteps(p.node), d.replaceProgramSteps(p.node))
	if p.settings == nil || p.lacksContainers() {
		steps = append(steps, step{"write " + p.file(), func(ctx context.Context) error { return d.configureProxy(ctx, p) }})
	}
	outdated := d.Upgrade && (d.replacesProgram(p.node) || !p.found.program.agentCurrent)
	start := func(verb string) func(context.Context) error {
		return func(ctx context.Context) error { return d.startProxy(ctx, p, verb) }
	}
	switch {
	case p.found.active && (outdated || p.settings == nil || p.lacksContainers() || p.runsWithout):
		return append(steps, step{"restart " + p.unit(), start("restart")})
	case p.needsStart() && (p.named || p.settings == nil):
		return append(steps, step{"enable and start " + p.unit(), start("start")})
	}
	return steps
}

var notInProxyName = regexp.MustCompile(`[^a-z0-9]+`)

// credentialName is new each time, so that it never replaces a credential that another proxy uses.
func (p *proxyHost) credentialName() string {
	host := p.Target[strings.LastIndex(p.Target, "@")+1:]
	name := strings.Trim(notInProxyName.ReplaceAllString(strings.ToLower(host), "-"), "-")
	if name == "" || name[0] < 'a' {
		name = "host-" + name
	}
	return fmt.Sprintf("%.30s-%s", name, strings.ToLower(rand.Text()[:4]))
}

func (d *Deployment) configureProxy(ctx context.Context, p *proxyHost) (err error) {
	text := p.text
	if p.settings == nil {
		issued, err := d.issuer.ssh.Run(ctx, "holdfast", "proxy", "issue", p.credentialName(), "--out", "-", "--config", d.issuer.configFile())
		if err != nil {
			return fmt.Errorf("issue a credential: %w", err)
		}
		text = []byte(issued)
	}
	if p.lacksContainers() {
		if text, err = config.WithContainers(p.Name+":"+p.file(), text); err != nil {
			return err
		}
	}
	if p.settings == nil {
		if p.settings, err = config.ParseProxy(p.file(), text); err != nil {
			return err
		}
	}
	return p.put(ctx, p.file(), text, 0o600)
}

// startProxy returns when an agent has heard from the proxy.
func (d *Deployment) startProxy(ctx context.Context, p *proxyHost, verb string) error {
	const script = `systemctl daemon-reload; systemctl -q enable "$1"; sync -f /etc/systemd/system; systemctl "$2" "$1"`
	_, err := p.ssh.Script(ctx, script, p.unit(), verb)
	if err == nil {
		err = d.poll(ctx, min(d.Timeout, 3*settleWithin), func(ctx context.Context) string {
			s, _ := d.status(ctx)
			if slices.ContainsFunc(s.Proxies, func(running protocol.Proxy) bool {
				return running.Connected && running.TokenID == protocol.TokenID(p.settings.Token)
			}) {
				return ""
			}
			return "the proxy on " + p.Name + " to reach an agent"
		})
	}
	if err != nil {
		return fmt.Errorf("%w. Let that host reach the members' ports, and see `journalctl -u %s` there", err, p.unit())
	}
	return nil
}

// deployProxies takes one host at a time, because a restart ends its sessions.
func (d *Deployment) deployProxies(ctx context.Context, s status) error {
	i := slices.IndexFunc(d.nodes, func(n *node) bool { m, _ := s.member(n.Name); return m.Answers })
	if i < 0 && len(d.proxies) > 0 {
		return errors.New("no member answers, so no proxy was installed")
	}
	d.agents = api.Status(s).AgentAddresses()
	for _, p := range d.proxies {
		d.issuer = d.nodes[i]
		err := p.inspect(ctx) // it may be a member's host, which has changed
		if err == nil {
			err = d.run(ctx, p.node, d.proxySteps(p))
		}
		if err != nil {
			return fmt.Errorf("the cluster runs, but the proxy on %s is not ready; fix this and run the command again: %w", p.Name, err)
		}
	}
	return nil
}
