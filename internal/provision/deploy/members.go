package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/node/membership"
)

// followCluster adapts the nodes to the cluster as it is now. It leaves out those that have left
// and the members that are down, and takes each member's current address.
func (d *Deployment) followCluster(ctx context.Context) error {
	roster, failures := d.readRoster(ctx)
	d.nodes = slices.DeleteFunc(d.nodes, func(n *node) bool { return slices.Contains(roster.Removed, n.id) })
	if len(d.nodes) == 0 {
		return fmt.Errorf("%w: these nodes have left the cluster; use `holdfast cluster join --replace` to add one again", ErrRefused)
	}
	for i, n := range d.nodes {
		if moved := d.movedTo(n, roster); moved.Target != "" {
			n.ssh = moved
			delete(failures, n)
		}
		if j := slices.IndexFunc(d.nodes[:i], func(other *node) bool { return other.ssh.Target == n.ssh.Target }); j >= 0 {
			return fmt.Errorf("nodes %s and %s are both on %s; %w", d.nodes[j].Name, n.Name, n.ssh.Target, ErrSharedHost)
		}
	}
	for _, h := range roster.Hosts {
		d.agents = append(d.agents, h.Address)
		known := slices.ContainsFunc(d.nodes, func(n *node) bool { return n.id == h.Identity })
		if known || len(d.Only) > 0 {
			continue
		}
		if err := d.addFromHost(ctx, h); err != nil {
			d.leftOut = append(d.leftOut, string(h.Name))
			d.warn("the member %s was left out, because %s lacks its directory and its host cannot be read: %v", h.Name, d.Dir, err)
		}
	}
	return d.skipDown(ctx, failures)
}

// addFromHost adds a member that joined after this copy of the directory was made.
func (d *Deployment) addFromHost(ctx context.Context, h cluster.Host) error {
	like := d.nodes[0]
	n := &node{id: h.Identity, ca: like.ca, ssh: d.access.MemberHost(string(h.Name), h.Address)}
	const script = `cat "$1/node.yaml"; echo ` + rosterMarker + `; cat "$1/node.crt"; echo ` + rosterMarker + `; cat "$1/ca.crt"`
	out, err := n.ssh.Script(ctx, script, like.config.Identity)
	if err != nil {
		return err
	}
	text, certs, _ := strings.Cut(out, rosterMarker)
	cert, ca, _ := strings.Cut(certs, rosterMarker)
	n.yaml, n.cert = []byte(text), []byte(cert)
	if n.config, err = config.ParseNode(n.ssh.Target+":"+like.configFile(), n.yaml); err != nil {
		return err
	}
	n.Member, _ = n.config.Self()
	if n.Name != string(h.Name) || !pki.SameCluster([]byte(ca), like.ca) {
		return fmt.Errorf("%s has another node", n.ssh.Target)
	}
	d.nodes = append(d.nodes, n)
	return nil
}

// movedTo returns the ssh destination of a member whose address has changed, or the zero value.
func (d *Deployment) movedTo(n *node, roster cluster.Membership) remote.Host {
	h, listed := roster.Host(n.id.Name)
	if to := d.access.MemberHost(n.Name, h.Address); listed && h.Identity == n.id && to.Target != n.ssh.Target {
		return to
	}
	return remote.Host{}
}

const (
	rosterMarker = "@members@"
	rosterScript = `cat "$1/node.crt" 2>/dev/null || true; echo ` + rosterMarker + `; cat "$2" 2>/dev/null || true`
)

// readRoster returns the newest member list on the hosts, and the errors of those that failed. The list is
// empty if no member has ever joined or left. It does not wait for a host that another one's list has outdated.
func (d *Deployment) readRoster(ctx context.Context) (newest cluster.Membership, failures map[*node]error) {
	failures = map[*node]error{}
	contexts, cancels := make([]context.Context, len(d.nodes)), make([]context.CancelFunc, len(d.nodes))
	for i := range d.nodes {
		contexts[i], cancels[i] = context.WithCancel(ctx)
		defer cancels[i]()
	}
	var mu sync.Mutex
	_ = remote.Each(d.nodes, func(i int, n *node) error {
		roster, err := n.readRoster(contexts[i])
		mu.Lock()
		defer mu.Unlock()
		if err != nil && (contexts[i].Err() == nil || ctx.Err() != nil) {
			failures[n] = err
		}
		if roster.After(newest) {
			newest = roster
		}
		for j, other := range d.nodes {
			if slices.Contains(newest.Removed, other.id) || d.movedTo(other, newest).Target != "" {
				cancels[j]()
			}
		}
		return nil
	})
	return newest, failures
}

// readRoster believes only a host that has this node's key.
func (n *node) readRoster(ctx context.Context) (cluster.Membership, error) {
	out, err := n.ssh.Script(ctx, rosterScript, n.config.Identity, membership.Path(n.config))
	if err != nil {
		return cluster.Membership{}, err
	}
	cert, text, _ := strings.Cut(out, rosterMarker)
	if !bytes.Equal(publicKey([]byte(cert)), publicKey(n.cert)) {
		return cluster.Membership{}, nil
	}
	roster, _ := membership.Parse([]byte(text)) // like the agent, go on without a list that is missing or damaged
	return roster, nil
}

// skipDown leaves out the members that neither ssh nor the other agents reach. It returns the other failures.
func (d *Deployment) skipDown(ctx context.Context, failures map[*node]error) error {
	all := d.nodes
	d.nodes = slices.DeleteFunc(slices.Clone(all), func(n *node) bool { return failures[n] != nil })
	if len(d.nodes) == len(all) {
		return nil
	}
	s, _ := d.status(ctx) // without it, no member is known to be down
	var errs []error
	for _, n := range all {
		m, isMember := s.member(n.Name)
		advice := fmt.Sprintf("Run the command again when it is back, or remove it with `holdfast cluster leave %s` on a member", n.Name)
		switch isDown := isMember && !m.Answers && s.Known && errors.Is(failures[n], remote.ErrUnreachable); {
		case !isDown:
			errs = append(errs, failures[n])
		case d.Upgrade:
			errs = append(errs, fmt.Errorf("%w: %s is down, so it cannot be upgraded. %s", ErrRefused, n.Name, advice))
		default:
			d.leftOut = append(d.leftOut, n.Name)
			d.warn("%s is down, and was left out. %s", n.Name, advice)
		}
	}
	return errors.Join(errs...)
}
