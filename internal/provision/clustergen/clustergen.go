// Package clustergen generates the configuration and certificates of a new cluster.
// It runs on workstations too, so it must not import Linux-only packages.
package clustergen

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

// Spec describes a new cluster.
type Spec struct {
	Name      string
	Mode      string // empty leaves it to the bootstrap
	Profile   string
	K         int               // standbys that must acknowledge a commit
	CrossZone *bool             // nil: on if the members have zones
	HBA       []string          // pg_hba.conf rules for clients
	Settings  map[string]string // of Postgres, on every data node
	Nodes     []Node

	Archive     config.Archive
	FromArchive config.FromArchive
	Notify      notify.Settings

	// Only Inherit sets these. The zero values are the defaults.
	Timing          config.Timing
	Hooks           config.Hooks
	Replay          config.Replay
	PageCheck       config.PageCheck
	SlotCap         string
	ReplicationPort int
	TLS             config.ServerTLS
}

// Node is a member and the layout of its host.
type Node struct {
	config.Member
	Layout
}

// Layout holds the settings that may differ between hosts.
type Layout struct {
	Etc, State, Run, Data string // directories
	Bin                   string // Postgres binaries; empty to detect them
	User                  string // runs Postgres when the agent is root
	HTTPPort              int
}

// ErrExists means that the output directory exists. Keys are never overwritten.
var ErrExists = errors.New("already exists")

// CertificateLifetime is long because an outage from a forgotten renewal is a
// greater risk than an old key that only the cluster's own hosts hold.
const CertificateLifetime = 10 * 365 * 24 * time.Hour

// CAKeyPath returns the path of the CA key that Write saves in out.
func CAKeyPath(out string) string { return filepath.Join(out, pki.CAKeyFile) }

// Write creates out with the CA and one directory per node, which holds its
// node.yaml, certificate and key. On failure it removes what it wrote.
func (s Spec) Write(out string) (err error) {
	if _, err := os.Stat(out); err == nil {
		return fmt.Errorf("%s %w", out, ErrExists)
	}
	if err := s.validate(); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(filepath.Clean(out)), 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(out, 0o700); err != nil {
		return fmt.Errorf("create the output directory: %w", err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.RemoveAll(out))
		}
	}()
	now := time.Now()
	ca, err := pki.NewAuthority(s.Name, now, CertificateLifetime)
	if err != nil {
		return err
	}
	if err := ca.Save(out); err != nil {
		return err
	}
	for _, m := range s.Nodes {
		dir := filepath.Join(out, m.Name)
		if err := os.Mkdir(dir, 0o700); err != nil {
			return err
		}
		id, err := ca.Issue(m.Name, now, CertificateLifetime)
		if err != nil {
			return err
		}
		if err := id.Save(dir); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, "node.yaml"), s.NodeYAML(m), 0o600); err != nil {
			return err
		}
	}
	return nil
}

func (s Spec) validate() error {
	for _, n := range s.Nodes {
		if _, err := config.ParseNode(n.Name+"/node.yaml", s.NodeYAML(n)); err != nil {
			return fmt.Errorf("invalid configuration: %w", err)
		}
	}
	return nil
}

// NodeYAML returns the node.yaml of one node.
func (s Spec) NodeYAML(self Node) []byte {
	var b strings.Builder
	p := func(format string, a ...any) { fmt.Fprintf(&b, format+"\n", a...) }
	p("# Node %s of cluster %s. See docs/reference/configuration.md for all keys.", self.Name, s.Name)
	p("cluster: %s\nnode: %s", s.Name, self.Name)
	p("state: %s\nrun: %s\nidentity: %s", self.State, self.Run, self.Etc)
	p("\n# Each commit waits for k standbys. With no standby left, mode \"preferred\" degrades to\n# asynchronous replication and \"required\" blocks commits.\n# Both are read only at bootstrap. Change them later with `holdfast cluster set`.")
	p("profile: %s", s.Profile)
	if s.Mode != "" {
		p("mode: %s", s.Mode)
	}
	p("k: %d", s.K)
	if s.CrossZone != nil {
		p("cross_zone: %t", *s.CrossZone)
	}
	quoted := func(address string) string { // YAML reads an unquoted IPv6 address as a list
		if strings.HasPrefix(address, "[") {
			return strconv.Quote(address)
		}
		return address
	}
	p("\n# Must be identical on every node.\nmembers:")
	for _, m := range s.Nodes {
		p("  - name: %s\n    address: %s", m.Name, quoted(m.Address))
		if m.Postgres != "" {
			p("    postgres: %s", quoted(m.Postgres))
		}
		if m.Zone != "" {
			p("    zone: %s", m.Zone)
		}
		if m.Witness {
			p("    witness: true")
		}
		if m.Reader {
			p("    reader: true")
		}
		if m.Priority != 0 {
			p("    priority: %d", m.Priority)
		}
	}
	if !self.Witness {
		b.WriteString(s.postgresYAML(self) + s.archiveYAML())
		b.WriteString(optionalSection("hooks", s.Hooks, config.Hooks{}))
		b.WriteString(optionalSection("replay", s.Replay, config.Replay{}) + optionalSection("page_check", s.PageCheck, config.PageCheck{}))
	}
	b.WriteString(optionalSection("timing", s.Timing, config.Timing{}, config.Timing{Degrade: config.DefaultDegrade, Remove: config.DefaultRemove}))
	if s.Notify.Enabled() {
		b.WriteString("\n" + notifyComment + section("notify", s.Notify))
	} else {
		b.WriteString("\n" + notifyExample)
	}
	p("\nhttp:\n  listen: 127.0.0.1:%d", self.HTTPPort)
	return []byte(b.String())
}

// postgresYAML returns the postgres section of a data member's node.yaml.
func (s Spec) postgresYAML(self Node) string {
	var b strings.Builder
	p := func(format string, a ...any) { fmt.Fprintf(&b, format+"\n", a...) }
	p("\npostgres:\n  data: %s\n  user: %s", self.Data, self.User)
	if self.Bin != "" {
		p("  bin: %s", self.Bin)
	}
	if s.SlotCap == "" || s.SlotCap == config.SlotCapAuto {
		p("  slot_cap: %s # WAL kept for an absent standby: a share of the disk", config.SlotCapAuto)
	} else {
		p("  slot_cap: %q # WAL kept for an absent standby", s.SlotCap)
	}
	if s.ReplicationPort != 0 {
		p("  replication_port: %d", s.ReplicationPort)
	}
	if s.TLS != (config.ServerTLS{}) {
		p("  tls:\n    cert: %q\n    key: %q", s.TLS.Cert, s.TLS.Key)
	}
	if s.TLS.CA != "" {
		p("    ca: %q", s.TLS.CA)
	}
	if len(s.Settings) == 0 {
		p("  # settings:\n  #   shared_buffers: 2GB")
	} else {
		p("  settings: # for this host; `holdfast config set` overrides them")
	}
	for _, name := range slices.Sorted(maps.Keys(s.Settings)) {
		p("    %s: %q", name, s.Settings[name])
	}
	p("  hba: # pg_hba.conf rules for clients")
	for _, l := range s.HBA {
		p("    - %q", l)
	}
	return b.String()
}

// ParseMember parses NAME=ADDRESS[,zone=ZONE][,witness][,reader][,priority=N].
func ParseMember(s string, port, agentPort int) (config.Member, error) {
	parts := strings.Split(s, ",")
	name, address, ok := strings.Cut(parts[0], "=")
	if !ok || address == "" {
		return config.Member{}, fmt.Errorf("--node %s: want NAME=ADDRESS, such as a=10.0.0.1", s)
	}
	if host, _, err := net.SplitHostPort(address); err == nil || strings.ContainsAny(address, "[]/") {
		return config.Member{}, fmt.Errorf("--node %s: give only the host, such as %s=%s; set ports with --agent-port and --port, or per node under members in node.yaml", s, name, cmp.Or(host, strings.Trim(address, "[]")))
	}
	if err := config.CheckMemberName(name); err != nil {
		return config.Member{}, err
	}
	m := config.Member{Name: name}
	for _, p := range parts[1:] {
		k, v, _ := strings.Cut(p, "=")
		switch k {
		case "zone":
			m.Zone = v
		case "witness":
			m.Witness = true
		case "reader":
			m.Reader = true
		case "priority":
			n, err := strconv.Atoi(v)
			if err != nil {
				return m, fmt.Errorf("--node %s: priority=%s is not a number", s, v)
			}
			m.Priority = n
		default:
			return m, fmt.Errorf("--node %s: unknown option %q: use zone=, witness, reader or priority=", s, p)
		}
	}
	m.Address = net.JoinHostPort(address, strconv.Itoa(agentPort))
	if !m.Witness {
		m.Postgres = net.JoinHostPort(address, strconv.Itoa(port))
	}
	return m, nil
}

// WithDefaultPaths fills the empty paths with the defaults for the cluster of that name.
func (l Layout) WithDefaultPaths(name string) Layout {
	l.Etc = cmp.Or(l.Etc, "/etc/holdfast/"+name)
	l.State = cmp.Or(l.State, "/var/lib/holdfast/"+name)
	l.Run = cmp.Or(l.Run, "/run/holdfast/"+name)
	l.Data = cmp.Or(l.Data, "/var/lib/postgresql/holdfast/"+name)
	return l
}
