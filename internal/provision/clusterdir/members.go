package clusterdir

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
)

// Dir is the output of `holdfast cluster init`. It may be older than the cluster.
type Dir struct {
	Access
	Cluster string
	path    string
	ca      []byte
	nodes   []*config.Node
}

// Member is a member's host.
type Member struct {
	Name    string
	SSH     remote.Host
	Config  string // the path of its node.yaml
	Witness bool
	Answers bool // its agent has answered

	status status
}

// status is part of `holdfast status --json`.
type status struct {
	Primary string
	Known   bool
	Members []struct {
		Node, Role, Postgres string
		Answers              bool
	}
}

// NodeNames returns the nodes that have a directory in dir.
func NodeNames(dir string) (names []string, err error) {
	files, _ := fs.Glob(os.DirFS(dir), "*/node.yaml")
	for _, file := range files {
		if name := path.Dir(file); config.CheckMemberName(name) == nil {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("%s has no node directories: give the directory that `holdfast cluster init` wrote", dir)
	}
	return names, nil
}

// Is reports whether dir looks like a cluster's directory.
func Is(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, pki.CACertFile)); err != nil {
		return false
	}
	_, err := NodeNames(dir)
	return err == nil
}

// Find returns dir, or the working directory if that is the cluster's directory which dir names from its parent.
// A command such as `cluster deploy orders` thus works in orders too.
func Find(dir string) string {
	working, err := os.Getwd()
	namesWorking := err == nil && filepath.Base(working) == filepath.Clean(dir)
	if namesWorking && Is(".") && !Is(dir) {
		return "."
	}
	return dir
}

// Open reads dir. It needs no key, and contacts no host.
func Open(dir string) (*Dir, error) {
	names, err := NodeNames(dir)
	if err != nil {
		return nil, err
	}
	d := &Dir{path: dir}
	if d.Access, err = LoadAccess(dir); err != nil {
		return nil, err
	}
	for _, name := range names {
		file := filepath.Join(dir, name, "node.yaml")
		text, err := config.ReadFile(file)
		if err != nil {
			return nil, err
		}
		c, err := config.ParseNode(file, text)
		if err != nil {
			return nil, err
		}
		d.Cluster, d.nodes = c.Cluster, append(d.nodes, c)
	}
	d.ca, err = os.ReadFile(filepath.Join(dir, names[0], pki.CACertFile))
	return d, err
}

// OnMember reports whether this machine has a node.yaml where the members have theirs.
func (d *Dir) OnMember() bool {
	return slices.ContainsFunc(d.listed(), func(m Member) bool {
		_, err := os.Stat(m.Config)
		return err == nil
	})
}

func (d *Dir) listed() (all []Member) {
	for _, c := range d.nodes {
		self, _ := c.Self()
		all = append(all, Member{Name: c.Node, SSH: d.MemberHost(c.Node, self.Address), Config: path.Join(c.Identity, "node.yaml"), Witness: self.Witness})
	}
	return all
}

// current returns the members that an agent names, with those that joined or moved after the directory was copied.
func (d *Dir) current(asked Member) (all []Member) {
	listed := d.listed()
	for _, s := range asked.status.Members {
		m := Member{Name: s.Node, Config: asked.Config, Witness: s.Role == "witness"}
		if i := slices.IndexFunc(listed, func(m Member) bool { return m.Name == s.Node }); i >= 0 {
			m = listed[i]
		}
		if s.Postgres != "" || m.SSH.Target == "" {
			m.SSH = d.MemberHost(s.Node, s.Postgres)
		}
		if m.Name == asked.Name {
			m = asked
		}
		all = append(all, m)
	}
	return all
}

const (
	probeMarker = "@status@"
	probeScript = `cat "${1%/*}/ca.crt" 2>/dev/null || true; echo ` + probeMarker + `; holdfast status --json --config "$1" 2>/dev/null || true`
)

// ErrNotDeployed is wrapped by the error for a host that answers, and has no node of this cluster.
var ErrNotDeployed = errors.New("has no node of this cluster")

// probe changes nothing. It believes only a host that has this cluster's CA.
func (d *Dir) probe(ctx context.Context, m Member) (Member, error) {
	if m.SSH.Target == "" || strings.HasSuffix(m.SSH.Target, "@") {
		return m, fmt.Errorf("%s lacks the directory of %s: copy it from where you ran `holdfast cluster join`", d.path, m.Name)
	}
	out, err := m.SSH.Script(ctx, probeScript, m.Config)
	if err != nil {
		return m, err
	}
	ca, text, _ := strings.Cut(out, probeMarker)
	if !pki.SameCluster([]byte(ca), d.ca) {
		return m, fmt.Errorf("%s %w", m.SSH.Target, ErrNotDeployed)
	}
	m.status = status{}
	m.Answers = json.Unmarshal([]byte(text), &m.status) == nil
	return m, nil
}

// rank is higher for a member that can do more.
func (m Member) rank() (rank int) {
	for _, holds := range []bool{m.status.Known, m.Answers, !m.Witness} {
		rank *= 2
		if holds {
			rank++
		}
	}
	return rank
}

// stragglerWait is how long the other hosts get once one has answered.
const stragglerWait = 5 * time.Second

// askAll asks all hosts at once. It returns the first whose agent knows the cluster's state, or else the best.
func (d *Dir) askAll(ctx context.Context) (best Member, err error) {
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	type answer struct {
		Member
		err error
	}
	listed := d.listed()
	answers := make(chan answer, len(listed))
	for _, m := range listed {
		go func() {
			m, err := d.probe(asking, m)
			answers <- answer{m, err}
		}()
	}
	var errs []error
	for range listed {
		switch a := <-answers; {
		case a.err != nil:
			errs = append(errs, a.err)
		case a.status.Known:
			return a.Member, nil
		case best.Name == "" || a.rank() > best.rank():
			best = a.Member
			time.AfterFunc(stragglerWait, cancel)
		}
	}
	if best.Name == "" {
		return best, fmt.Errorf("no member of %s can be reached:\n%w\n`holdfast cluster deploy` sets up the hosts, and remembers its ssh options in %s",
			d.Cluster, errors.Join(errs...), filepath.Join(d.path, AccessFile))
	}
	return best, ctx.Err()
}

// Members returns the cluster's members, or those of the directory if no agent answers.
func (d *Dir) Members(ctx context.Context) ([]Member, error) {
	asked, err := d.askAll(ctx)
	if err != nil || !asked.Answers {
		return d.listed(), err
	}
	return d.current(asked), nil
}

// Choose returns the primary, or else another member that ssh reaches. It runs nothing that changes a host.
func (d *Dir) Choose(ctx context.Context) (Member, error) { return d.choose(ctx, false) }

// ChooseStandby is Choose for heavy work that any data member can do.
func (d *Dir) ChooseStandby(ctx context.Context) (Member, error) { return d.choose(ctx, true) }

func (d *Dir) choose(ctx context.Context, standbyFirst bool) (Member, error) {
	asked, err := d.askAll(ctx)
	if err != nil {
		return asked, err
	}
	var primary, standbys []Member
	for i, m := range d.current(asked) {
		switch s := asked.status.Members[i]; {
		case !s.Answers || m.Witness:
		case m.Name == asked.status.Primary:
			primary = append(primary, m)
		case m.Name == asked.Name:
			standbys = slices.Insert(standbys, 0, m)
		default:
			standbys = append(standbys, m)
		}
	}
	candidates := slices.Concat(primary, standbys)
	if standbyFirst {
		candidates = slices.Concat(standbys, primary)
	}
	for _, m := range candidates {
		if m.Name == asked.Name {
			break
		}
		if m, err := d.probe(ctx, m); err == nil && m.Answers {
			return m, nil
		}
	}
	return asked, ctx.Err()
}

// ErrNoMember is wrapped by the error for a name that the cluster does not know.
var ErrNoMember = errors.New("has no member")

// Named returns one member, if ssh reaches it.
func (d *Dir) Named(ctx context.Context, name string) (Member, error) {
	members, err := d.Members(ctx)
	if err != nil {
		return Member{}, err
	}
	var names []string
	for _, m := range members {
		if m.Name == name {
			return d.probe(ctx, m)
		}
		names = append(names, m.Name)
	}
	return Member{}, fmt.Errorf("cluster %s %w %q; its members are %s", d.Cluster, ErrNoMember, name, strings.Join(names, ", "))
}
