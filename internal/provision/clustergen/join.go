package clustergen

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Join generates the files of members that join a running cluster. Zero values are
// taken from the template, which is another member's node.yaml.
type Join struct {
	Dir             string // the output of Spec.Write
	From            string // the template; default: the newest data member in Dir
	Replace         bool   // set aside an existing directory of the same name
	Memory          string // see MemorySettings
	Layout          Layout
	Port, AgentPort int
}

// Write creates the directory of the member that spec describes (see ParseMember) and
// returns its configuration. Repeating it changes nothing, unless Replace is set.
func (j Join) Write(spec string) (*config.Node, error) {
	ca, err := pki.LoadAuthority(j.Dir)
	if err != nil {
		return nil, fmt.Errorf("%w: give the directory that `holdfast cluster init` wrote", err)
	}
	known, err := j.knownNodes()
	if err != nil {
		return nil, err
	}
	c, err := j.configure(spec, known)
	if err != nil {
		return nil, err
	}
	text, err := joinYAML(c)
	if err != nil {
		return nil, err
	}
	if c, err = config.ParseNode(c.Node+"/node.yaml", text); err != nil {
		return nil, fmt.Errorf("invalid configuration: %w", err)
	}
	dir := filepath.Join(j.Dir, c.Node)
	if _, err := os.Stat(dir); err == nil && !j.Replace {
		if sameJoin(dir, c) {
			return c, nil
		}
		return nil, fmt.Errorf("%s %w: choose another name, or add --replace if %s is not a member now", dir, ErrExists, c.Node)
	}
	id, err := ca.IssueMember(c.Node, strings.ToLower(rand.Text()[:12]), time.Now(), CertificateLifetime)
	if err != nil {
		return nil, err
	}
	return c, InstallNode(dir, id, text)
}

func readNode(path string) (*config.Node, error) {
	b, err := config.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return config.ParseNode(path, b)
}

// knownNodes returns From and then the configurations in Dir, newest first.
func (j Join) knownNodes() (nodes []*config.Node, err error) {
	entries, err := os.ReadDir(j.Dir)
	if err != nil {
		return nil, err
	}
	var paths []string
	modified := map[string]time.Time{}
	for _, e := range entries {
		path := filepath.Join(j.Dir, e.Name(), "node.yaml")
		if fi, err := os.Stat(path); err == nil && config.CheckMemberName(e.Name()) == nil {
			paths, modified[path] = append(paths, path), fi.ModTime()
		}
	}
	slices.SortStableFunc(paths, func(a, b string) int { return modified[b].Compare(modified[a]) })
	if j.From != "" {
		paths = slices.Insert(paths, 0, j.From)
	}
	for _, path := range paths {
		c, err := readNode(path)
		if err != nil {
			return nil, err
		}
		if nodes = append(nodes, c); c.Cluster != nodes[0].Cluster {
			return nil, fmt.Errorf("%s and %s belong to different clusters", paths[0], path)
		}
	}
	return nodes, nil
}

func (j Join) configure(spec string, known []*config.Node) (*config.Node, error) {
	i := slices.IndexFunc(known, func(c *config.Node) bool { self, _ := c.Self(); return !self.Witness })
	if i < 0 {
		return nil, fmt.Errorf("%s has no node.yaml of a member that runs Postgres: copy one from a host and give it with --from", j.Dir)
	}
	c := *known[i]
	template, _ := c.Self()
	templateHost, agentPort := splitPort(template.Address)
	_, port := splitPort(template.Postgres)
	self, err := ParseMember(spec, cmp.Or(j.Port, port), cmp.Or(j.AgentPort, agentPort))
	if err != nil {
		return nil, err
	}
	c.Node, c.Members = self.Name, withContacts(self, known)
	if len(c.Members) == 1 {
		return nil, fmt.Errorf("--node %s: the only known member has this name or address: choose another", spec)
	}
	l, pg := j.Layout, &c.Postgres
	c.Identity, c.State, c.Run = cmp.Or(l.Etc, c.Identity), cmp.Or(l.State, c.State), cmp.Or(l.Run, c.Run)
	pg.Data, pg.Bin, pg.User = cmp.Or(l.Data, pg.Data), cmp.Or(l.Bin, pg.Bin), cmp.Or(l.User, pg.User)
	if j.Memory != "" {
		sized, err := MemorySettings(j.Memory)
		if err != nil {
			return nil, fmt.Errorf("--memory: %w", err)
		}
		pg.Settings = pgsettings.Merge(pg.Settings, sized)
	}
	c.FromArchive, c.CrossZone = config.FromArchive{}, false // only a bootstrap reads them
	if self.Witness {
		c.Postgres, c.Archive, c.Hooks = config.Postgres{}, config.Archive{}, config.Hooks{}
	}
	if host, port := splitPort(c.HTTP.Listen); l.HTTPPort != 0 {
		c.HTTP.Listen = "127.0.0.1:" + strconv.Itoa(l.HTTPPort)
	} else if host == templateHost {
		host, _ = splitPort(self.Address)
		c.HTTP.Listen = net.JoinHostPort(host, strconv.Itoa(port))
	}
	return &c, nil
}

func splitPort(address string) (host string, port int) {
	host, text, _ := net.SplitHostPort(address)
	port, _ = strconv.Atoi(text)
	return host, port
}

// withContacts lists every known member and then self. Where a name or an address was
// used twice, the newer entry wins.
func withContacts(self config.Member, known []*config.Node) []config.Member {
	all := []config.Member{self}
	for _, c := range known {
		for _, m := range c.Members {
			if !slices.ContainsFunc(all, func(o config.Member) bool {
				return o.Name == m.Name || o.Address == m.Address || m.Postgres != "" && o.Postgres == m.Postgres
			}) {
				all = append(all, m)
			}
		}
	}
	return append(all[1:], self)
}

// joinYAML renders c without empty values and without the keys that only a bootstrap reads.
func joinYAML(c *config.Node) ([]byte, error) {
	full, err := yaml.MarshalWithOptions(c, exactStrings)
	if err != nil {
		return nil, err
	}
	var doc yaml.MapSlice
	if err := yaml.UnmarshalWithOptions(full, &doc, yaml.UseOrderedMap()); err != nil {
		return nil, err
	}
	doc = slices.DeleteFunc(withoutEmpty(doc), func(item yaml.MapItem) bool { return item.Key == "mode" || item.Key == "k" })
	body, err := yaml.MarshalWithOptions(doc, yaml.IndentSequence(true), exactStrings)
	return fmt.Appendf(nil, "# Node %s of cluster %s. See docs/reference/configuration.md for all keys.\n"+
		"# The other members are only contacts for joining; `holdfast status` has the current list.\n%s", c.Node, c.Cluster, body), err
}

func withoutEmpty(doc yaml.MapSlice) (out yaml.MapSlice) {
	for _, item := range doc {
		var empty bool
		switch v := item.Value.(type) {
		case yaml.MapSlice:
			if item.Key != "settings" { // an empty Postgres setting is a value
				v = withoutEmpty(v)
			}
			item.Value, empty = v, len(v) == 0
		case []any:
			for i := range v {
				if m, ok := v[i].(yaml.MapSlice); ok {
					v[i] = withoutEmpty(m)
				}
			}
			empty = len(v) == 0
		default:
			empty = slices.Contains([]any{nil, "", false, uint64(0)}, v) && item.Key != "path_style" // its default is not false
		}
		if !empty {
			out = append(out, item)
		}
	}
	return out
}

// sameJoin reports whether an earlier Write with the same arguments created dir.
func sameJoin(dir string, c *config.Node) bool {
	old, err := readNode(filepath.Join(dir, "node.yaml"))
	id, idErr := pki.LoadIdentity(dir)
	if err != nil || idErr != nil || id.MemberID() == "" {
		return false
	}
	was, _ := old.Self()
	self, _ := c.Self()
	return was == self && !slices.ContainsFunc(old.Differs(c), func(key string) bool { return key != "members" && key != "cross_zone" })
}

// InstallNode writes a node's directory; see CreateDir.
func InstallNode(dir string, id pki.Identity, nodeYAML []byte) error {
	return CreateDir(dir, func(tmp string) error {
		if err := id.Save(tmp); err != nil {
			return err
		}
		return atomicfile.Write(filepath.Join(tmp, "node.yaml"), nodeYAML, 0o600)
	})
}

// CreateDir makes dir appear in one step, with what fill has written. An existing one moves to
// .replaced, so no key is lost.
func CreateDir(dir string, fill func(tmp string) error) error {
	parent := filepath.Dir(filepath.Clean(dir))
	tmp, err := os.MkdirTemp(parent, ".new-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp) //nolint:errcheck // gone after the rename
	if err := fill(tmp); err != nil {
		return err
	}
	if _, err := os.Stat(dir); err == nil {
		old := filepath.Join(parent, ".replaced", filepath.Base(dir)+time.Now().UTC().Format("-20060102T150405.000"))
		if err := os.MkdirAll(filepath.Dir(old), 0o700); err != nil {
			return err
		}
		if err := os.Rename(dir, old); err != nil {
			return err
		}
	}
	return cmp.Or(os.Rename(tmp, dir), atomicfile.SyncDir(parent))
}
