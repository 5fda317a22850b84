package config

import (
	"errors"
	"fmt"
	"net"
	"reflect"
	"regexp"
	"strings"
	"time"
)

// Defaults of a proxy.
const (
	DefaultProxyListen         = "127.0.0.1:6432"
	DefaultProxyHoldTimeout    = "30s"
	DefaultProxyMaxLag         = "16MB"
	DefaultProxyMaxWaiting     = 1000
	DefaultProxyMaxConnections = 10000

	// Values of pool_sessions.
	IsolatedSessions = "isolated"
	SharedSessions   = "shared"

	// RotatedProxyFile is where `holdfast cert rotate` leaves a new proxy.yaml for a proxy under systemd, in its state directory.
	RotatedProxyFile = "rotated-proxy.yaml"

	// ProxyFormat is the version of proxy.yaml.
	ProxyFormat = 1
)

// Proxy is proxy.yaml: a credential from `holdfast proxy issue` and the proxy's settings.
type Proxy struct {
	Format  int      `yaml:"format"`
	Cluster string   `yaml:"cluster"`
	Agents  []string `yaml:"agents"` // host:port; used until an agent sends the members
	Token   string   `yaml:"token"`
	CA      string   `yaml:"ca"` // PEM

	// These files replace Token and CA. ParseProxy does not read them.
	TokenFile string `yaml:"token_file"`
	CAFile    string `yaml:"ca_file"`

	Listen       string `yaml:"listen"`
	ReadListen   string `yaml:"read_listen"`
	DirectListen string `yaml:"direct_listen"` // unpooled, beside a pooled Listen
	HTTP         HTTP   `yaml:"http"`          // off by default
	Containers   bool   `yaml:"containers"`    // serve the loopback ports to the containers on Docker's bridge networks too

	Pool         bool      `yaml:"pool"`
	PoolSize     int       `yaml:"pool_size"`     // server connections per role and database; 0 for no limit of its own
	PoolTLS      ServerTLS `yaml:"pool_tls"`      // default: self-signed
	PoolSessions string    `yaml:"pool_sessions"` // IsolatedSessions or SharedSessions

	HoldTimeout    string `yaml:"hold_timeout" config:"duration"`
	MaxWaiting     int    `yaml:"max_waiting"`
	MaxConnections int    `yaml:"max_connections"`
	MaxLag         string `yaml:"max_lag"` // of a standby behind ReadListen
}

// DefaultProxy returns the default settings, without a credential.
func DefaultProxy() *Proxy {
	return &Proxy{Format: ProxyFormat, Listen: DefaultProxyListen, HoldTimeout: DefaultProxyHoldTimeout,
		PoolSessions: IsolatedSessions, MaxWaiting: DefaultProxyMaxWaiting, MaxConnections: DefaultProxyMaxConnections, MaxLag: DefaultProxyMaxLag}
}

// IsProxyFile tells a proxy.yaml from a node.yaml.
func IsProxyFile(data []byte) bool {
	text, err := fileText("", data)
	for line := range strings.Lines(text) {
		if key, _, _ := strings.Cut(line, ":"); key == "token" || strings.Trim(key, " \t\"'{") == "agents" {
			return err == nil
		}
	}
	return false
}

// ParseProxy reads a proxy.yaml. file appears in errors only, and they never quote the token.
func ParseProxy(file string, data []byte) (*Proxy, error) {
	p := DefaultProxy()
	src, err := decodeFile(file, data, p, "the file is empty; `holdfast proxy issue` writes one")
	if err == nil {
		if err = first(p.validateCredential(), p.validate()); err != nil {
			err = src.locate(err)
		}
	}
	if err != nil {
		return nil, errors.New(proxyToken.ReplaceAllString(err.Error(), ProxyTokenPrefix+"…"))
	}
	return p, nil
}

// ReadCredential reads the files that replace the token and the CA.
func (p *Proxy) ReadCredential(read func(name string) ([]byte, error)) error {
	for path, value := range map[string]*string{p.TokenFile: &p.Token, p.CAFile: &p.CA} {
		if path == "" {
			continue
		}
		text, err := read(path)
		if err != nil {
			return fmt.Errorf("read the proxy's credential: %w", err)
		}
		*value = strings.TrimSpace(string(text))
	}
	return nil
}

// ProxyTokenPrefix begins every issued token, so that scanners and error messages can find it.
const ProxyTokenPrefix = "hfp_"

var proxyToken = regexp.MustCompile(ProxyTokenPrefix + `[A-Za-z0-9]+`)

// CheckProxyName returns an error if s is not a valid name for a proxy's credential.
func CheckProxyName(s string) error { return checkName("proxy", s, 40) }

func (p *Proxy) validateCredential() error {
	const missing = "missing; write a new file with `holdfast proxy issue NAME` on a member"
	switch {
	case p.Format != ProxyFormat:
		return at("format", fmt.Errorf("this version of holdfast reads format %d; upgrade it", ProxyFormat))
	case p.Token == "" && p.TokenFile == "":
		return at("token", errors.New(missing))
	case p.CA == "" && p.CAFile == "":
		return at("ca", errors.New(missing))
	case len(p.Agents) == 0:
		return at("agents", errors.New("missing: list the address of at least one member's agent"))
	}
	for i, address := range p.Agents {
		if err := hostPort(address); err != nil {
			return at(item("agents", i), err)
		}
	}
	return at("cluster", CheckClusterName(p.Cluster))
}

// ValidateFlags checks the settings after flags have changed them, and names the flag.
func (p *Proxy) ValidateFlags() error {
	err := p.validate()
	if e, ok := errors.AsType[fieldError](err); ok {
		return fmt.Errorf("--%s: %w", strings.NewReplacer("_", "-", ".", "-").Replace(e.path), e.err)
	}
	return err
}

func (p *Proxy) validate() error {
	if on, err := parseBool(p.HTTP.Listen); err == nil && !on {
		p.HTTP.Listen = ""
	}
	seen := map[string]string{}
	for _, a := range []struct {
		key     string
		address *string
	}{{"listen", &p.Listen}, {"read_listen", &p.ReadListen}, {"direct_listen", &p.DirectListen}, {"http.listen", &p.HTTP.Listen}} {
		if *a.address == "" && a.key != "listen" {
			continue
		}
		if strings.HasPrefix(*a.address, ":") {
			return at(a.key, fmt.Errorf("name the host: 127.0.0.1%s for this host only, or 0.0.0.0%[1]s for the network", clip(*a.address)))
		}
		if err := hostPort(*a.address); err != nil {
			return at(a.key, fmt.Errorf("invalid address %q; use host:port, such as %s", clip(*a.address), DefaultProxyListen))
		}
		if other := seen[*a.address]; other != "" {
			return at(a.key, fmt.Errorf("%s is already used by %s; choose another port", *a.address, other))
		}
		seen[*a.address] = a.key
	}
	if host, _, err := net.SplitHostPort(p.HTTP.Listen); err == nil && p.HTTP.Token == "" && !isLoopback(host) {
		return at("http.listen", errors.New("other hosts can reach this address; set http.token to a token file, or listen on 127.0.0.1"))
	}
	if p.DirectListen != "" && !p.Pool {
		return at("direct_listen", errors.New("this is the unpooled port of a proxy that pools; turn on pool, or use listen"))
	}
	for _, n := range []struct {
		key        string
		value, min int
	}{{"pool_size", p.PoolSize, 0}, {"max_waiting", p.MaxWaiting, 1}, {"max_connections", p.MaxConnections, 1}} {
		if n.value < n.min || n.value > 1_000_000 {
			return at(n.key, fmt.Errorf("%d is out of range; use %d to 1000000", n.value, n.min))
		}
	}
	if d, err := ParseDuration(p.HoldTimeout); err != nil || d < time.Second || d > time.Hour {
		return at("hold_timeout", fmt.Errorf("%s is out of range; use a duration between 1s and 1h", clip(p.HoldTimeout)))
	}
	if _, err := ParseBytes(p.MaxLag); err != nil {
		return at("max_lag", err)
	}
	if p.PoolSessions != IsolatedSessions && p.PoolSessions != SharedSessions {
		return at("pool_sessions", fmt.Errorf("unknown value %q; use %s or %s", clip(p.PoolSessions), IsolatedSessions, SharedSessions))
	}
	if t := p.PoolTLS; t != (ServerTLS{}) && (t.Cert == "" || t.Key == "") {
		return at("pool_tls", errors.New("give both cert and key as paths of PEM files"))
	}
	return nil
}

// Encode returns a new proxy.yaml with the credential and, as comments, the common settings.
func (p *Proxy) Encode(name string) []byte {
	var b strings.Builder
	fmt.Fprintf(&b, "# The credential %[1]s for `holdfast proxy`. Keep this file secret.\n# To revoke it, run on a member: holdfast proxy revoke %[1]s\n", name)
	fmt.Fprintf(&b, "format: %d\ncluster: %q\n%s", ProxyFormat, p.Cluster, agentsSection(p.Agents))
	fmt.Fprintf(&b, "token: %s\n%s", p.Token, caSection(p.CA))
	b.WriteString(`
# Flags override these settings.
listen: ` + DefaultProxyListen + `
# pool: true                      # keep sessions through switchovers
# direct_listen: 127.0.0.1:6433   # with pool: unpooled, for LISTEN and migrations
# read_listen: 127.0.0.1:6434     # a standby
# http:
#   listen: 127.0.0.1:7481        # /health and /metrics
`)
	return []byte(b.String())
}

func agentsSection(agents []string) string {
	text := "agents:\n"
	for _, address := range agents {
		text += fmt.Sprintf("  - %q\n", address)
	}
	return text
}

func caSection(ca string) string {
	return "ca: |\n  " + strings.ReplaceAll(strings.TrimSpace(ca), "\n", "\n  ") + "\n"
}

// proxyCASection matches the key ca, and the indented lines after it.
var proxyCASection = regexp.MustCompile(`(?m)^["']?ca["']?[ \t]*:.*\n(\n*[ \t].*\n)*`)

// WithProxyCredential returns a proxy.yaml with another token and CA. The rest keeps its comments and layout.
func WithProxyCredential(file string, data []byte, token, ca string) ([]byte, error) {
	want, err := ParseProxy(file, data)
	if err != nil {
		return nil, err
	}
	text, _ := fileText(file, data)
	text = strings.TrimRight(strings.ReplaceAll(text, "\r\n", "\n"), "\n") + "\n"
	if want.Token != "" {
		text, want.Token = strings.ReplaceAll(text, want.Token, token), token
	}
	if want.CA != "" {
		text, want.CA = proxyCASection.ReplaceAllLiteralString(text, caSection(ca)), strings.TrimSpace(ca)+"\n"
	}
	if got, err := ParseProxy(file, []byte(text)); err != nil || !reflect.DeepEqual(got, want) {
		return nil, fmt.Errorf("%s: cannot edit a file of this layout: write its keys token and ca as `holdfast proxy issue` does", file)
	}
	return []byte(text), nil
}

// proxyAgentsSection matches the key agents, and the items or indented lines after it.
var proxyAgentsSection = regexp.MustCompile(`(?m)^["']?agents["']?[ \t]*:.*\n(\n*[ \t-].*\n)*`)

// WithAgents returns a proxy.yaml that lists other agents. The rest keeps its comments and layout.
func WithAgents(file string, data []byte, agents []string) ([]byte, error) {
	want, err := ParseProxy(file, data)
	if err != nil {
		return nil, err
	}
	text, _ := fileText(file, data)
	text = strings.TrimRight(strings.ReplaceAll(text, "\r\n", "\n"), "\n") + "\n"
	text, want.Agents = proxyAgentsSection.ReplaceAllLiteralString(text, agentsSection(agents)), agents
	if got, err := ParseProxy(file, []byte(text)); err != nil || !reflect.DeepEqual(got, want) {
		return nil, fmt.Errorf("%s: cannot edit a file of this layout: set its key agents to %s", file, strings.Join(agents, ", "))
	}
	return []byte(text), nil
}

var proxyContainersKey = regexp.MustCompile(`(?m)^(# )?containers[ \t]*:.*\n`)

// WithContainers returns a proxy.yaml that also serves Docker's containers.
func WithContainers(file string, data []byte) ([]byte, error) {
	text, _ := fileText(file, data)
	text = proxyContainersKey.ReplaceAllString(strings.TrimRight(text, "\n")+"\n", "") + "containers: true\n"
	_, err := ParseProxy(file, []byte(text))
	return []byte(text), err
}
