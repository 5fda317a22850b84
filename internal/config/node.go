package config

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/holdfast-db/holdfast/internal/cluster/patching"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

// Node is the configuration of one node of a cluster: what `holdfast node --config` reads.
// Everything under Cluster, Members, Mode and K is the same on every node.
type Node struct {
	Cluster  string   `yaml:"cluster"`                  // the cluster's name, [a-z][a-z0-9-]*, at most 20 bytes
	Node     string   `yaml:"node"`                     // which of Members this is
	State    string   `yaml:"state"`                    // the agent's own directory, outside of Postgres's data directory
	Run      string   `yaml:"run"`                      // a directory in memory (tmpfs): permits, sockets
	Identity string   `yaml:"identity"`                 // holds ca.crt, node.crt, node.key (0600)
	Profile  string   `yaml:"profile" config:"keyword"` // failure detection timers: one of Profiles
	Mode     string   `yaml:"mode" config:"keyword"`    // preferred or required; read at bootstrap; see ModeGiven
	K        int      `yaml:"k"`                        // how many standbys confirm a commit; read at bootstrap; default 1
	Members  []Member `yaml:"members"`

	// Listen is 0.0.0.0 or :: to accept connections on every local address. By default the agent
	// and Postgres listen only on this node's addresses in Members.
	Listen string `yaml:"listen,omitempty"`

	// CrossZone makes commits wait for a standby outside the primary's zone. It is read at
	// bootstrap, and defaults to true if every promotable member has a zone.
	CrossZone bool `yaml:"cross_zone"`

	Postgres Postgres `yaml:"postgres"`
	HTTP     HTTP     `yaml:"http"`
	Timing   Timing   `yaml:"timing"`
	Hooks    Hooks    `yaml:"hooks"`

	Replay    Replay          `yaml:"replay,omitempty"`
	PageCheck PageCheck       `yaml:"page_check,omitempty"`
	Notify    notify.Settings `yaml:"notify,omitempty"`

	Archive     Archive     `yaml:"archive,omitempty" config:"url"`
	FromArchive FromArchive `yaml:"from_archive,omitempty" config:"url"` // read at bootstrap

	source      *source
	modeOmitted bool
}

// Member is one node as the others know it.
type Member struct {
	Name     string `yaml:"name"`     // [a-z][a-z0-9-]*, at most 22 bytes
	Address  string `yaml:"address"`  // host:port of the agent
	Postgres string `yaml:"postgres"` // host:port of its Postgres; none for a witness
	Zone     string `yaml:"zone"`     // its failure domain
	Witness  bool   `yaml:"witness"`  // votes, holds no data
	Reader   bool   `yaml:"reader"`   // holds data, is never synchronous and never promoted automatically
	Priority int    `yaml:"priority"` // breaks ties between candidates
}

// Postgres is the local instance.
type Postgres struct {
	Bin      string            `yaml:"bin"`      // folder of the server programs; default: the newest supported major
	Data     string            `yaml:"data"`     // the data directory
	User     string            `yaml:"user"`     // the system user that Postgres runs as when the agent is root; default postgres
	Settings map[string]string `yaml:"settings"` // server settings of the user's own
	HBA      []string          `yaml:"hba"`      // lines of pg_hba.conf, applied while client access is open
	SlotCap  string            `yaml:"slot_cap"` // how much WAL a slot may hold back; default 10GB, or auto by the disk's size

	ReplicationPort int       `yaml:"replication_port,omitempty"` // for external replication clients; 0 is off
	TLS             ServerTLS `yaml:"tls"`
}

// HTTP is where load balancers and monitoring ask.
type HTTP struct {
	Listen string `yaml:"listen"` // host:port; default 127.0.0.1:7480; "off": nowhere
	Token  string `yaml:"token"`  // a file with the token that /metrics and /status need where Listen is no loopback address
}

// Timing overrides what the profile says, as Go durations (10s, 500ms).
type Timing struct {
	Degrade string `yaml:"degrade" config:"duration"` // preferred: how long commits wait before the primary degrades to asynchronous; default 10s
	Remove  string `yaml:"remove" config:"duration"`  // a silent standby stops being synchronous after this; default 2s
}

// Profiles, modes and defaults of a node.
const (
	ProfileDefault = "default"
	ProfileFast    = "fast"
	ProfilePatient = "patient"
	ModePreferred  = "preferred"
	ModeRequired   = "required"

	DefaultHTTP = "127.0.0.1:7480"
	httpOff     = "off"

	DefaultDegrade = "10s"
	DefaultRemove  = "2s"

	SlotCapAuto = "auto"
	minSlotCap  = 64 << 20
)

// Profiles returns the valid values of Node.Profile.
func Profiles() []string { return []string{ProfileDefault, ProfileFast, ProfilePatient} }

// ParseNode reads one node's configuration. file appears in errors only.
func ParseNode(file string, data []byte) (*Node, error) {
	var n Node
	src, err := decodeFile(file, data, &n, "the file is empty; `holdfast cluster init` writes one for each node")
	if err != nil {
		return nil, err
	}
	n.source = src
	setDefault(&n.Profile, ProfileDefault)
	n.modeOmitted = n.Mode == ""
	setDefault(&n.Mode, ModePreferred) // what such a file has meant to a cluster that exists
	setDefault(&n.K, 1)                // also for "k: 0", which released versions of `cluster init` could write
	if !src.has("cross_zone") {
		n.CrossZone = n.hasZones()
	}
	if on, err := parseBool(n.HTTP.Listen); err == nil && !on {
		n.HTTP.Listen = httpOff
	}
	for name := range n.Postgres.Settings {
		n.Postgres.Settings[name] = settingText(name, src.values[join("postgres.settings", name)])
	}
	setDefault(&n.Postgres.User, "postgres")
	setDefault(&n.Postgres.SlotCap, "10GB")
	setDefault(&n.HTTP.Listen, DefaultHTTP)
	setDefault(&n.Timing.Degrade, DefaultDegrade)
	setDefault(&n.Timing.Remove, DefaultRemove)
	if err := n.validate(); err != nil {
		return nil, src.locate(err)
	}
	if n.Archive.URL != "" {
		n.Archive.setDefaults()
	}
	return &n, nil
}

var runLine = regexp.MustCompile(`(?m)^["']?run["']?[ \t]*:.*`)

// RunDirOf returns the value of run in a node.yaml that may have errors in other lines, or "".
func RunDirOf(file string) string {
	data, _ := ReadFile(file)
	text, _ := fileText(file, data)
	var n Node
	if _, err := decodeFile(file, []byte(runLine.FindString(text)), &n, ""); err != nil || !filepath.IsAbs(n.Run) {
		return ""
	}
	return n.Run
}

// Text returns a node.yaml that means the same as n.
func (n *Node) Text() ([]byte, error) {
	c := *n
	if c.modeOmitted {
		c.Mode = ""
	}
	return yaml.MarshalWithOptions(&c, yaml.JSON(), yaml.OmitZero()) // JSON quotes every string
}

// yamlOnlyNumber matches the notations that PostgreSQL lacks: 10_000, 0o600, 0b11.
var yamlOnlyNumber = regexp.MustCompile(`^[-+]?(\d+(_\d{3})+(\.\d*)?|0[ob]\d+)$`)

// settingText returns a PostgreSQL setting as typed. Only numbers that PostgreSQL
// could not read, and the limits that the agent reads itself, become plain decimals.
func settingText(name string, v *value) string {
	isLimit := strings.HasPrefix(name, "max_") || name == "reserved_connections"
	n, ok := parseNumber(v.text)
	if ok && !v.quoted && !octalLooking.MatchString(v.text) && (isLimit || yamlOnlyNumber.MatchString(v.text)) {
		return strconv.FormatFloat(n, 'f', -1, 64)
	}
	return v.text
}

// Differs returns the top-level keys that have another value in next.
func (n *Node) Differs(next *Node) (keys []string) {
	a, b := reflect.ValueOf(*n), reflect.ValueOf(*next)
	for i := range a.NumField() {
		if key := keyOf(a.Type().Field(i)); key != "" && !reflect.DeepEqual(a.Field(i).Interface(), b.Field(i).Interface()) {
			keys = append(keys, key)
		}
	}
	return keys
}

// At says where in the file an error about the value at path lies.
func (n *Node) At(path string, err error) error {
	if err == nil || n.source == nil {
		return err
	}
	return n.source.locate(at(path, err))
}

var (
	nameSyntax = regexp.MustCompile(`^[a-z][a-z0-9-]*$`)
	notInName  = regexp.MustCompile(`[^a-z0-9]+`)
)

// CheckClusterName returns an error if s is not a valid cluster name.
func CheckClusterName(s string) error { return checkName("cluster", s, 20) }

// CheckMemberName returns an error if s is not a valid node name.
func CheckMemberName(s string) error { return checkName("node", s, 22) }

func checkName(kind, name string, limit int) error {
	if nameSyntax.MatchString(name) && len(name) <= limit {
		return nil
	}
	example := strings.Trim(notInName.ReplaceAllString(strings.ToLower(name), "-"), "-")
	if !nameSyntax.MatchString(example) {
		example = "db-" + example
	}
	example = strings.TrimRight(example[:min(len(example), limit)], "-")
	return fmt.Errorf("invalid %s name %q: use at most %d lower-case letters, digits and hyphens, starting with a letter, such as %q", kind, clip(name), limit, example)
}

func (n *Node) validate() error {
	if n.Cluster == "" {
		return at("cluster", errors.New("missing: the cluster's name"))
	}
	if err := CheckClusterName(n.Cluster); err != nil {
		return at("cluster", err)
	}
	for _, d := range []struct{ key, value, what string }{
		{"state", n.State, "the agent's own directory, such as /var/lib/holdfast"},
		{"run", n.Run, "a directory in memory, such as /run/holdfast"},
		{"identity", n.Identity, "the directory with ca.crt, node.crt and node.key"},
	} {
		if !filepath.IsAbs(d.value) {
			return at(d.key, fmt.Errorf("use an absolute path: %s", d.what))
		}
	}
	if err := first(oneOf("profile", n.Profile, Profiles()...), oneOf("mode", n.Mode, ModePreferred, ModeRequired)); err != nil {
		return err
	}
	if err := n.validateMembers(); err != nil {
		return err
	}
	if n.Listen != "" && n.Listen != "0.0.0.0" && n.Listen != "::" {
		return at("listen", errors.New(`use 0.0.0.0 or "::" for all local addresses, or remove the key; the ports come from members`))
	}
	if n.CrossZone && !n.hasZones() {
		return at("cross_zone", errors.New("give every member except witnesses and read replicas a zone, or set this to false"))
	}
	if err := first(n.validatePostgres(), n.validateArchive(), n.validateReplicationPort(), n.Postgres.TLS.validate(n.Postgres.Data), n.Hooks.validate(), n.PageCheck.validate(), notifyError(n.Notify.Validate())); err != nil {
		return err
	}
	if n.HTTP.Listen != httpOff {
		if err := hostPort(n.HTTP.Listen); err != nil {
			return at("http.listen", err)
		}
		if host, _, _ := net.SplitHostPort(n.HTTP.Listen); n.HTTP.Token == "" && !isLoopback(host) {
			return at("http.listen", errors.New("other hosts can reach this address; set http.token to a token file, or listen on 127.0.0.1"))
		}
	}
	for _, d := range []struct{ key, value string }{{"timing.degrade", n.Timing.Degrade}, {"timing.remove", n.Timing.Remove}} {
		if v, err := time.ParseDuration(d.value); err != nil || v < 100*time.Millisecond || v > time.Hour {
			return at(d.key, fmt.Errorf("%s is out of range; use a duration between 100ms and 1h", d.value))
		}
	}
	_, err := n.Replay.Limit()
	return err
}

func (n *Node) hasZones() bool {
	for _, m := range n.Members {
		if m.Zone == "" && !m.Witness && !m.Reader {
			return false
		}
	}
	return true
}

func isLoopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

func (n *Node) validateMembers() error {
	if len(n.Members) == 0 {
		return at("members", errors.New("missing: list every node of the cluster, including this one"))
	}
	seen := map[string]string{}
	data := 0
	for i, m := range n.Members {
		path := fmt.Sprintf("members[%d]", i)
		if err := CheckMemberName(m.Name); err != nil {
			return at(path+".name", err)
		}
		if err := hostPort(m.Address); err != nil {
			return at(path+".address", err)
		}
		for _, v := range []struct{ key, value string }{{"name", m.Name}, {"address", m.Address}, {"postgres", m.Postgres}} {
			if v.value == "" {
				continue
			}
			if other := seen[v.value]; other != "" {
				return at(path+"."+v.key, fmt.Errorf("%s is already used by member %s; names and addresses must be unique", v.value, other))
			}
			seen[v.value] = m.Name
		}
		switch {
		case m.Witness && (m.Postgres != "" || m.Reader):
			return at(path+".witness", errors.New("a witness holds no data; remove its postgres and reader keys"))
		case !m.Witness:
			if err := hostPort(m.Postgres); err != nil {
				return at(path+".postgres", err)
			}
			if !m.Reader {
				data++
			}
		}
	}
	if n.Node == "" {
		return at("node", errors.New("missing: this node's name, one of those under members"))
	}
	if err := CheckMemberName(n.Node); err != nil {
		return at("node", err)
	}
	self, ok := n.Self()
	if !ok {
		return at("node", fmt.Errorf("%q is not among the members; use one of their names", n.Node))
	}
	if !self.Witness && n.Postgres.Data == "" {
		return at("postgres.data", errors.New("missing: the path of the PostgreSQL data directory"))
	}
	if n.K < 1 {
		return at("k", errors.New("at least 1 standby must acknowledge a commit; use 1 or more"))
	}
	if n.K >= data && data > 1 {
		return at("k", fmt.Errorf("%d acknowledgements need %[1]d standbys, but the cluster has %d (witnesses and read replicas do not count); lower k or add members", n.K, data-1))
	}
	return nil
}

// quotedName matches a quoted field of pg_hba.conf, which may hold any character.
var quotedName = regexp.MustCompile(`"[^"]*"`)

func (n *Node) validatePostgres() error {
	if d := n.Postgres.Data; d != "" {
		if !filepath.IsAbs(d) {
			return at("postgres.data", errors.New("use an absolute path, such as /var/lib/postgresql/orders"))
		}
		for _, o := range []string{n.State, n.Run} {
			if inside(o, d) || inside(d, o) {
				return at("postgres.data", fmt.Errorf("%s and %s must not contain one another, because a reclone replaces the data directory; use separate directories", d, o))
			}
		}
		for _, o := range []string{n.State, n.Run, n.Identity} {
			if inside(o, d) || inside(o, d+".holdfast-new") || inside(o, d+".holdfast-old") || inside(o, d+".holdfast-wal") {
				return at("postgres.data", fmt.Errorf("a reclone would delete %s; move it elsewhere", o))
			}
		}
	}
	switch size, err := ParseBytes(n.Postgres.SlotCap); {
	case strings.EqualFold(n.Postgres.SlotCap, SlotCapAuto):
	case err != nil:
		return at("postgres.slot_cap", err)
	case size < minSlotCap:
		return at("postgres.slot_cap", fmt.Errorf("%s is too little WAL for a standby to catch up after a short outage; use at least 64MB", n.Postgres.SlotCap))
	}
	if _, set := n.Postgres.Settings[patching.Setting]; set {
		return at(join("postgres.settings", patching.Setting), errors.New("the members share one window; remove this, and use `holdfast config set`"))
	}
	for i, l := range n.Postgres.HBA {
		rule, _, _ := strings.Cut(l, "#")
		if _, err := pastedCharacter(quotedName.ReplaceAllString(rule, "")); err != nil {
			return at(item("postgres.hba", i), err)
		}
		if strings.ContainsAny(l, "\n\r") || len(strings.Fields(l)) < 4 {
			return at(fmt.Sprintf("postgres.hba[%d]", i), errors.New("expected one line of pg_hba.conf, such as: hostssl all all 10.0.0.0/8 scram-sha-256"))
		}
	}
	return nil
}

func inside(p, dir string) bool {
	rel, err := filepath.Rel(dir, p)
	return err == nil && rel != ".." && !strings.HasPrefix(rel, "../")
}

func hostPort(s string) error {
	host, port, err := net.SplitHostPort(s)
	p, perr := strconv.Atoi(port)
	if err != nil || host == "" || strings.ContainsFunc(host, isInvisible) || perr != nil || p < 1 || p > 65535 {
		return fmt.Errorf(`invalid address %q; use host:port, such as 10.0.0.1:7400 or "[fd00::1]:7400"`, clip(s))
	}
	return nil
}

// BindAddress returns the host:port on which this node serves one of its addresses in Members.
func (n *Node) BindAddress(advertised string) string {
	if _, port, err := net.SplitHostPort(advertised); err == nil && n.Listen != "" {
		return net.JoinHostPort(n.Listen, port)
	}
	return advertised
}

// Self is this node's own entry.
func (n *Node) Self() (Member, bool) { return n.Member(n.Node) }

// Member is the entry of the node of that name.
func (n *Node) Member(name string) (Member, bool) {
	for _, m := range n.Members {
		if m.Name == name {
			return m, true
		}
	}
	return Member{}, false
}

// HTTPOff says whether nothing is to be listened on for load balancers.
func (n *Node) HTTPOff() bool { return n.HTTP.Listen == httpOff }

// File returns the name of the file that n was read from, or "".
func (n *Node) File() string {
	if n.source == nil {
		return ""
	}
	return n.source.name
}
