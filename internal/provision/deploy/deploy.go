// Package deploy installs the output of `holdfast cluster init` on hosts over ssh.
// It adds what is missing and makes the changes that its options name. Only an upgrade restarts a member.
// It runs on workstations too, so it must not import Linux-only packages.
package deploy

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
)

// Options describe a deployment.
type Options struct {
	Dir        string
	Only       []string         // node names; all if empty
	SSH        clusterdir.Given // Dir remembers them
	Binary     string           // a Linux build, for hosts without holdfast
	Package    string           // a .deb to install in place of Binary
	Postgres   int              // the major version; 0 follows the hosts or their distribution
	PGDG       bool             // install PostgreSQL from the PostgreSQL project's apt repository
	Extensions []string         // NAME of the packages postgresql-MAJOR-NAME; later runs remember them
	Database   string           // the application's role and database
	Locale     string           // of that database, if it is created
	Notify     notify.Settings  // if enabled, it replaces the section of every node.yaml
	Upgrade    bool             // replace holdfast and PostgreSQL's minor release on the members
	Reboot     bool             // with Upgrade, also reboot each
	AcceptLoss bool             // with Upgrade, switch over although that empties unlogged tables or loses logical slots; shorten the retention
	DryRun     bool             // only Check is called
	Timeout    time.Duration    // for each wait of an upgrade
	Progress   func(text string)

	DatabaseGiven bool // create Database even beside other databases

	Keep                     int // if not zero, they replace the retention on every member
	KeepFor                  string
	BucketKey, CopyBucketKey string // files that replace the archives' credentials on every member

	Proxies, ForgetProxies []string // ssh destinations of the application's hosts; Dir remembers them
	Containers             bool     // Proxies also serve Docker's containers
}

// ErrRefused is wrapped by the errors of safety checks.
var ErrRefused = errors.New("deployment refused")

// ErrSharedHost is wrapped by the error for two nodes with one ssh destination.
var ErrSharedHost = errors.New("each needs its own host")

// Deployment is a set of nodes. Call Check, Apply, Wait and Close in that order.
type Deployment struct {
	Options
	Warnings []string
	access   clusterdir.Access
	nodes    []*node
	leftOut  []string // members that are down, or not known here
	proxies  []*proxyHost
	issuer   *node    // of the proxies' credentials
	agents   []string // the members' addresses; empty until the cluster runs
	keys     []bucketKey
	saved    savedExtensions

	givenExtensions []string // those of this run's flags
	neededLocales   []string // saved, or in use
	askedForNeeds   bool

	programSum string // the SHA-256 of the holdfast that an upgrade installs

	held        []remote.Host // see holdPatching
	stopHolding func()        // nil without a hold
}

type node struct {
	config.Member
	config   *config.Node
	yaml     []byte
	edited   bool // yaml differs from the file in dir
	cert, ca []byte
	id       cluster.Identity
	dir      string // on this machine; empty for a member that only its host knows
	files    []*file
	ssh      remote.Host
	found    host
	update   remote.Update // of its PostgreSQL package, in an upgrade

	copiedFrom string // the member whose archive and notify sections yaml has
	isProxy    bool   // see proxyHost
}

func (n *node) configFile() string { return path.Join(n.config.Identity, "node.yaml") }

func (n *node) unit() string {
	if n.isProxy {
		return "holdfast-proxy@" + n.config.Cluster + ".service"
	}
	return "holdfast-node@" + path.Base(n.config.Identity) + ".service"
}

func (d *Deployment) warn(format string, args ...any) {
	d.Warnings = append(d.Warnings, fmt.Sprintf(format, args...))
}

var (
	databaseName = regexp.MustCompile(`^[a-z][a-z0-9_]{0,62}$`)
	reservedName = regexp.MustCompile(`^(pg_.*|holdfast.*|postgres|template[01]|public|none)$`)
	unitDir      = regexp.MustCompile(`^/etc/holdfast/[\w-]+/?$`)
)

// Load reads the nodes' directories. It contacts no host.
func Load(o Options) (*Deployment, error) {
	if o.Postgres != 0 && (o.Postgres < postgres.MinMajor || o.Postgres > postgres.MaxMajor) {
		return nil, fmt.Errorf("--postgres %d: use a major version from %d to %d", o.Postgres, postgres.MinMajor, postgres.MaxMajor)
	}
	if !databaseName.MatchString(o.Database) || reservedName.MatchString(o.Database) {
		return nil, fmt.Errorf("--database %q: use lower-case letters, digits and underscores, and a name that Postgres and holdfast do not reserve", o.Database)
	}
	if err := (apps.NewDatabase{Name: o.Database, Locale: o.Locale}).Check(); err != nil {
		return nil, fmt.Errorf("--locale: %w", err)
	}
	names, err := clusterdir.NodeNames(o.Dir)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Concat(o.Only, slices.Sorted(maps.Keys(o.SSH.Targets))) {
		if !slices.Contains(names, name) {
			return nil, fmt.Errorf("%s has no node %q; its nodes are %v", o.Dir, name, names)
		}
	}
	remembered, err := clusterdir.LoadAccess(o.Dir)
	if err != nil {
		return nil, err
	}
	d := &Deployment{Options: o, access: remembered.With(o.SSH)}
	if err := d.loadKeys(); err != nil {
		return nil, err
	}
	if err := d.loadExtensions(); err != nil {
		return nil, err
	}
	for _, name := range names {
		if len(o.Only) > 0 && !slices.Contains(o.Only, name) {
			continue
		}
		n, err := d.loadNode(name)
		if err != nil {
			return nil, err
		}
		d.nodes = append(d.nodes, n)
	}
	if len(o.Extensions) > 0 && !slices.ContainsFunc(d.nodes, func(n *node) bool { return !n.Witness }) {
		return nil, errors.New("--extension: a witness runs no Postgres; leave out --only")
	}
	if len(d.nodes) < len(names) && !slices.Equal(d.Extensions, d.saved.Extensions) {
		d.warn("the nodes outside --only do not get the new extensions; run the command again without it")
	}
	return d, d.loadProxies()
}

func (d *Deployment) loadNode(name string) (_ *node, err error) {
	n := &node{dir: filepath.Join(d.Dir, name)}
	file := filepath.Join(n.dir, "node.yaml")
	if n.yaml, err = config.ReadFile(file); err != nil {
		return nil, err
	}
	if err := d.setYAML(n, n.yaml); err != nil {
		return nil, err
	}
	n.Member, _ = n.config.Self()
	if n.Name != name {
		return nil, n.config.At("node", fmt.Errorf("this is the directory of node %s", name))
	}
	if !unitDir.MatchString(n.config.Identity) {
		return nil, n.config.At("identity", errors.New("the systemd unit needs /etc/holdfast/NAME; change it or install by hand"))
	}
	identity, err := pki.LoadIdentity(n.dir)
	if err != nil {
		return nil, err
	}
	n.ca = identity.CAPEM
	n.cert, n.id = identity.CertPEM, cluster.Identity{Name: cluster.NodeID(name), ID: identity.MemberID()}
	if err := d.findFiles(n); err != nil {
		return nil, err
	}
	n.ssh = d.access.MemberHost(name, n.Address)
	for _, other := range d.nodes {
		if other.config.Cluster != n.config.Cluster {
			return nil, fmt.Errorf("%s and %s belong to different clusters", other.dir, n.dir)
		}
	}
	return n, remote.CheckTarget(n.ssh.Target)
}
