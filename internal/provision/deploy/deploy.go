// Package deploy installs the output of `holdfast cluster init` on hosts over ssh.
// It adds what is missing and sets notifications, and never stops or restarts anything.
// It runs on workstations too, so it must not import Linux-only packages.
package deploy

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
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
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
)

// Options describe a deployment.
type Options struct {
	Dir        string
	Only       []string          // node names; all if empty
	Targets    map[string]string // ssh destinations by node name; default the member's address
	SSHUser    string            // for default destinations
	SSHConfig  string
	Binary     string          // a Linux build, for hosts without holdfast
	Package    string          // a .deb to install in place of Binary
	Postgres   int             // the major version; 0 follows the hosts or their distribution
	PGDG       bool            // install PostgreSQL from the PostgreSQL project's apt repository
	Extensions []string        // NAME of the packages postgresql-MAJOR-NAME; later runs remember them
	Database   string          // the application's role and database
	Locale     string          // of that database, if it is created
	Notify     notify.Settings // if enabled, it replaces the section of every node.yaml
	Upgrade    bool            // replace holdfast and PostgreSQL's minor release on the members
	Reboot     bool            // with Upgrade, also reboot each
	AcceptLoss bool            // with Upgrade, switch over although that empties unlogged tables or loses logical slots
	Timeout    time.Duration   // for each wait of an upgrade
	Progress   func(text string)

	DatabaseGiven bool // create Database even beside other databases
}

// ErrRefused is wrapped by the errors of safety checks.
var ErrRefused = errors.New("deployment refused")

// ErrSharedHost is wrapped by the error for two nodes with one ssh destination.
var ErrSharedHost = errors.New("each needs its own host")

// Deployment is a set of nodes. Call Check, Apply and Wait in that order.
type Deployment struct {
	Options
	Warnings []string
	nodes    []*node
	saved    savedExtensions

	givenExtensions []string // those of this run's flags
	neededLocales   []string // saved, or in use
	askedForNeeds   bool

	programSum string // the SHA-256 of the holdfast that an upgrade installs
}

type node struct {
	config.Member
	config *config.Node
	yaml   []byte
	edited bool // yaml has a new notify section
	cert   []byte
	id     cluster.Identity
	dir    string // on this machine
	files  []*file
	ssh    remote.Host
	found  host
	update remote.Update // of its PostgreSQL package, in an upgrade
}

func (n *node) configFile() string { return path.Join(n.config.Identity, "node.yaml") }
func (n *node) unit() string       { return "holdfast-node@" + path.Base(n.config.Identity) + ".service" }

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
	files, _ := fs.Glob(os.DirFS(o.Dir), "*/node.yaml")
	var names []string
	for _, file := range files {
		if name := path.Dir(file); config.CheckMemberName(name) == nil {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("%s has no node directories: give the directory that `holdfast cluster init` wrote", o.Dir)
	}
	for _, name := range slices.Concat(o.Only, slices.Sorted(maps.Keys(o.Targets))) {
		if !slices.Contains(names, name) {
			return nil, fmt.Errorf("%s has no node %q; its nodes are %v", o.Dir, name, names)
		}
	}
	d := &Deployment{Options: o}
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
	return d, nil
}

func (d *Deployment) loadNode(name string) (_ *node, err error) {
	n := &node{dir: filepath.Join(d.Dir, name)}
	file := filepath.Join(n.dir, "node.yaml")
	if n.yaml, err = config.ReadFile(file); err != nil {
		return nil, err
	}
	if d.Notify.Enabled() {
		was := n.yaml
		if n.yaml, err = clustergen.WithNotify(file, was, d.Notify); err != nil {
			return nil, err
		}
		n.edited = !bytes.Equal(was, n.yaml)
	}
	if n.config, err = config.ParseNode(file, n.yaml); err != nil {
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
	n.cert, n.id = identity.CertPEM, cluster.Identity{Name: cluster.NodeID(name), ID: identity.MemberID()}
	if err := d.findFiles(n); err != nil {
		return nil, err
	}
	n.ssh = d.hostAt(name, n.Address)
	for _, other := range d.nodes {
		if other.config.Cluster != n.config.Cluster {
			return nil, fmt.Errorf("%s and %s belong to different clusters", other.dir, n.dir)
		}
	}
	return n, remote.CheckTarget(n.ssh.Target)
}

// hostAt returns the ssh destination of a node whose agent has that address.
func (d *Deployment) hostAt(name, address string) remote.Host {
	target, _, _ := net.SplitHostPort(address)
	if d.SSHUser != "" {
		target = d.SSHUser + "@" + target
	}
	return remote.Host{Target: cmp.Or(d.Targets[name], target), Config: d.SSHConfig}
}
