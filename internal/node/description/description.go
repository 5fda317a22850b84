// Package description records what a team has configured in a cluster, without secrets. The archive
// keeps it, so that a cluster that is created from the archive can be given the same. It does no I/O.
package description

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
)

// format rises only with a change that an older reader would misread. New fields and keys need none.
const format = 1

// Description is a stored format. It holds no time, so it changes only with the configuration.
type Description struct {
	Format  int    `json:"format"`
	Cluster string `json:"cluster"`
	Major   int    `json:"postgres_major,omitempty"`

	// Node has the values of node.yaml that are not zero, by their dotted keys.
	Node map[string]json.RawMessage `json:"node"`
	// Settings and HBA are the cluster-wide ones.
	Settings map[string]string `json:"settings,omitempty"`
	HBA      []string          `json:"hba,omitempty"`

	Members    []Member   `json:"members"`
	Proxies    []Proxy    `json:"proxies,omitempty"`
	Extensions Extensions `json:"extensions,omitzero"`
	Secrets    []Secret   `json:"secrets,omitempty"`
}

// Member is config.Member as it is stored.
type Member struct {
	Name     string `json:"name"`
	Address  string `json:"address"`
	Postgres string `json:"postgres,omitempty"`
	Zone     string `json:"zone,omitempty"`
	Witness  bool   `json:"witness,omitempty"`
	Reader   bool   `json:"reader,omitempty"`
	Priority int    `json:"priority,omitempty"`
}

// Proxy is an issued credential without its token.
type Proxy struct {
	Name  string   `json:"name"`
	Roles []string `json:"roles,omitempty"`
}

// Extensions says what a host needs besides PostgreSQL. The lists are sorted.
type Extensions struct {
	InUse      []string `json:"in_use,omitempty"`
	Packages   []string `json:"packages,omitempty"`   // NAME of each installed postgresql-MAJOR-NAME
	Unpackaged []string `json:"unpackaged,omitempty"` // in use, and from no Debian package
	Locales    []string `json:"locales,omitempty"`    // of the C library, that the databases use
}

// Secret names a value that was left out.
type Secret struct {
	Key  string `json:"key"`
	Hint string `json:"hint,omitempty"` // the harmless beginning of a rule or a command
}

// The keys of what is not in node.yaml.
const (
	KeySettings = "cluster.settings"
	KeyHBA      = "cluster.hba"
)

// Of describes a node.yaml.
func Of(c *config.Node) Description {
	d := Description{Format: format, Cluster: c.Cluster, Node: map[string]json.RawMessage{}}
	public := *c
	public.Postgres.Settings = d.publicSettings(keyNodeSettings, c.Postgres.Settings)
	public.Postgres.HBA = d.publicRules(keyNodeHBA, c.Postgres.HBA)
	d.addKeys(&public)
	for _, m := range c.Members {
		d.Members = append(d.Members, Member(m))
	}
	return d
}

// OfCluster describes a running cluster. c has the current members. The cluster state replaces
// the keys that only a bootstrap reads.
func OfCluster(c config.Node, r cluster.ClusterState) Description {
	c.Mode, c.K, c.CrossZone = config.ModePreferred, r.WantK, r.CrossZone
	if r.Mode == cluster.Required {
		c.Mode = config.ModeRequired
	} else if r.ModeIsDefault {
		c.Mode = "" // a restored cluster gets its own default
	}
	d := Of(&c)
	d.Settings = d.publicSettings(KeySettings, r.Settings.Values)
	d.HBA = d.publicRules(KeyHBA, r.Settings.HBA)
	for _, p := range r.Proxies {
		d.Proxies = append(d.Proxies, Proxy{p.Name, p.Roles})
	}
	return d
}

// Encode returns the same bytes for the same configuration.
func (d Description) Encode() []byte {
	data, _ := json.Marshal(d) // plain fields cannot fail
	return data
}

// Parse reads what Encode wrote.
func Parse(data []byte) (d Description, err error) {
	err = json.Unmarshal(data, &d)
	if d.Format > format {
		return Description{}, fmt.Errorf("the cluster's description has format %d, and this version reads format %d: upgrade holdfast", d.Format, format)
	}
	if err != nil {
		return Description{}, fmt.Errorf("read the cluster's description: %w", err)
	}
	return d, nil
}

// Hosts returns the members' addresses without their ports.
func (d Description) Hosts() (hosts []string) {
	for _, m := range d.Members {
		host, _, _ := net.SplitHostPort(m.Address)
		hosts = append(hosts, host)
	}
	return hosts
}

// IsArchiver reports whether a setting makes Postgres write to an archive of the user's own. A new
// cluster never inherits one, because it would write into the old cluster's archive.
func IsArchiver(setting string) bool {
	return slices.Contains([]string{"archive_mode", "archive_command", "archive_library"}, setting)
}

// DependsOnMemory reports whether a setting can keep Postgres from starting on a smaller host. A
// restore brings these along in postgresql.conf, and lowers them if it must.
func DependsOnMemory(setting string) bool {
	return slices.Contains([]string{"shared_buffers", "huge_pages", "wal_buffers", "min_dynamic_shared_memory"}, setting)
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
