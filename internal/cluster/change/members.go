// Package change decides bootstrap, membership changes and recovery. It is pure, like package
// cluster: the agent and the simulator collect the facts, call it and carry out the result.
// Functions that take a *cluster.ClusterState edit a private copy for a compare-and-swap.
// Every error is a refusal that names the next step.
package change

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Record moves the member list from node.yaml into the cluster state, once.
func Record(r *cluster.ClusterState, static cluster.Membership) error {
	if r.Membership.Version > 0 {
		return nil
	}
	for _, n := range r.Nodes {
		h, ok := static.Host(n.ID)
		if !ok {
			return fmt.Errorf("member %s is missing from node.yaml: add it under members and restart the agent", n.ID)
		}
		h.Witness, h.Reader = n.Witness, n.Reader
		r.Membership.Hosts = append(r.Membership.Hosts, h)
	}
	r.Membership.Version = 1
	return nil
}

// Join adds h, or updates its addresses, zone and priority if it is a member already.
// The core then clones the primary, makes it synchronous and finally gives it a vote.
func Join(r *cluster.ClusterState, h cluster.Host) error {
	m := &r.Membership
	if slices.Contains(m.Removed, h.Identity) {
		return NotMember(h.Name)
	}
	for _, o := range m.Hosts {
		switch {
		case o.Identity == h.Identity:
		case o.Name == h.Name:
			return fmt.Errorf("the cluster already has a member named %s: run `holdfast cluster leave %[1]s` first, or choose another name", h.Name)
		case o.Address == h.Address || h.Postgres != "" && o.Postgres == h.Postgres:
			return fmt.Errorf("member %s has the same address: run `holdfast cluster leave %[1]s` first, or choose other ports", o.Name)
		}
	}
	i := slices.IndexFunc(m.Hosts, func(o cluster.Host) bool { return o.Identity == h.Identity })
	switch {
	case i < 0:
		m.Hosts = append(m.Hosts, h)
		r.Nodes = append(r.Nodes, cluster.Node{ID: h.Name, Witness: h.Witness, Reader: h.Reader})
	case m.Hosts[i] == h:
		return nil
	case m.Hosts[i].Witness != h.Witness || m.Hosts[i].Reader != h.Reader:
		return fmt.Errorf("a member cannot change its role: run `holdfast cluster leave %s` and join it again", h.Name)
	default:
		m.Hosts[i] = h
	}
	m.Version++
	return recordZone(r, h)
}

// Admit is Join in a cluster whose member list may still be that of node.yaml. It dates the
// arrival of a new host.
func Admit(r *cluster.ClusterState, h cluster.Host, static cluster.Membership, now time.Time) error {
	if err := Record(r, static); err != nil {
		return err
	}
	m := &r.Membership
	known := m.Admits(h.Identity)
	if err := Join(r, h); err != nil || known {
		return err
	}
	m.Joins = append(slices.Clip(m.Joins), cluster.Join{Number: len(m.Hosts) + len(m.Removed), At: now.UnixMicro()})
	return nil
}

// Leave checks and starts the removal of a member. It returns what protection that gives up.
func Leave(r *cluster.ClusterState, name cluster.NodeID, present []cluster.Member, static cluster.Membership) (warning string, err error) {
	if _, listed := r.Node(name); !listed {
		return "", nil
	}
	if err := cmp.Or(CheckLeave(*r, name, present), Record(r, static)); err != nil {
		return "", err
	}
	warning = LeaveWarning(*r, name)
	MarkLeaving(r, name)
	return warning, nil
}

// CheckNotPrimary refuses the removal of the primary. `cluster leave` switches over first.
func CheckNotPrimary(r cluster.ClusterState, name cluster.NodeID) error {
	if r.Primary.Node == name {
		return fmt.Errorf("%s has just become the primary: run the command again", name)
	}
	return nil
}

// ErrRemoved is wrapped by NotMember.
var ErrRemoved = errors.New("was removed from the cluster")

// NotMember explains what to do with a host that was removed.
func NotMember(name cluster.NodeID) error {
	return fmt.Errorf("%s %w: disable its service. To use this host again, move its configuration, state and data directories away, "+
		"and install a new certificate from `holdfast cluster join --replace`. After a recovery, keep the data directory: it may hold commits that the cluster lacks", name, ErrRemoved)
}

// CheckLeave refuses a removal that would stop writes. present lists the members whose
// agents answer, with the data directories that they have.
func CheckLeave(r cluster.ClusterState, name cluster.NodeID, present []cluster.Member) error {
	reachable := func(id cluster.NodeID) bool {
		return slices.ContainsFunc(present, func(m cluster.Member) bool { return m.Node == id })
	}
	voters, up, candidates := 0, 0, 0
	for _, n := range r.Nodes {
		if n.ID == name || n.Leaving {
			continue
		}
		if n.Voter != 0 {
			voters++
			if reachable(n.ID) {
				up++
			}
		}
		if !n.Witness && !n.Reader {
			candidates++
		}
	}
	primary, _ := r.Node(r.Primary.Node)
	left := len(syncGroup(r, name)) - 1 // one of them is, or becomes, the primary
	needed := slices.Contains(syncGroup(r, ""), name)
	switch {
	case candidates == 0:
		return fmt.Errorf("%s is the last member that can be primary: add another with `holdfast cluster join` first", name)
	case voters == 0:
		return fmt.Errorf("%s is the only member that votes: wait until another has caught up", name)
	case 2*up <= voters:
		return fmt.Errorf("only %d of the %d remaining voters are reachable, which is no Raft majority: start or remove the unreachable members first", up, voters)
	case primary.Fenced:
		return errors.New("the primary is stopped: run `holdfast cluster start` first")
	case !reachable(primary.ID):
		return fmt.Errorf("primary %s is unreachable: wait for the failover, or see `holdfast status`", primary.ID)
	case !slices.Contains(present, r.Primary):
		return fmt.Errorf("primary %s has lost its data directory, so %s may hold the only copy: see `holdfast status`", primary.ID, name)
	case left < 0:
		return fmt.Errorf("no synchronous standby can take over from %s: wait until `holdfast status` shows one", name)
	case needed && left < r.WantK && r.WantK > 1:
		return fmt.Errorf("commits wait for %d standbys and %d would remain: add a member, or run `holdfast cluster set --k %d` first", r.WantK, left, max(1, left))
	case needed && left < r.WantK && r.Mode == cluster.Required:
		return errors.New("no synchronous standby would remain, which blocks commits in mode required: add a member, or run `holdfast cluster set --mode preferred` first")
	case r.Mode == cluster.Required && leavesOneZone(r, name):
		return fmt.Errorf("only one zone would remain, and mode required waits for a second: add a member in another zone, or %s first", fixCrossZone)
	}
	return nil
}

// syncGroup returns the primary and the standbys that are synchronous, or would be but for
// their zone, except for those that are leaving.
func syncGroup(r cluster.ClusterState, except cluster.NodeID) (names []cluster.NodeID) {
	for _, n := range r.Nodes {
		inS := slices.ContainsFunc(r.S, func(m cluster.Member) bool { return m.Node == n.ID })
		if n.ID != except && (n.ID == r.Primary.Node || (inS || r.SameZoneSpare(n.ID)) && !n.Leaving) {
			names = append(names, n.ID)
		}
	}
	return names
}

// LeaveWarning says what protection a removal gives up, if any.
func LeaveWarning(r cluster.ClusterState, name cluster.NodeID) string {
	warning := lostProtection(r, name)
	all := func(cluster.NodeID) bool { return true }
	rest := func(id cluster.NodeID) bool { return id != name }
	if r.Mode != cluster.Required || !r.CanSpareHost(all) || r.CanSpareHost(rest) {
		return warning
	}
	return strings.TrimSpace(fmt.Sprintf("%s\nWithout %s no host can be spared: in mode required, commits then wait while one is down. "+
		"To let them go on with fewer copies, run `holdfast cluster set --mode preferred`.", warning, name))
}

func lostProtection(r cluster.ClusterState, name cluster.NodeID) string {
	switch n, ok := r.Node(name); {
	case !ok || n.Leaving:
	case len(syncGroup(r, name)) == 1 && len(syncGroup(r, "")) > 1:
		return fmt.Sprintf("Without %s there is no synchronous standby: new commits will be on one host only.", name)
	case leavesOneZone(r, name) && len(r.Nodes) > 3:
		return fmt.Sprintf("Without %s one zone remains: commits will not survive its loss.", name)
	case n.Voter != 0 && len(r.Nodes) == 3:
		return fmt.Sprintf("Without %s two members remain: the loss of either stops writes until it returns.", name)
	}
	return ""
}

// MarkLeaving starts a removal. The core takes the node out of the synchronous standbys,
// ClusterState.Nodes and Raft, in that order.
func MarkLeaving(r *cluster.ClusterState, name cluster.NodeID) {
	for i := range r.Nodes {
		if r.Nodes[i].ID == name {
			r.Nodes[i].Leaving = true
		}
	}
}

// Revoke ends the removals that the core has finished. It waits until Raft has no former
// voters: until then their votes may be needed to remove them.
func Revoke(r *cluster.ClusterState, raftVoters []uint64) {
	for _, id := range raftVoters {
		if !slices.ContainsFunc(r.Nodes, func(n cluster.Node) bool { return n.Voter == id }) {
			return
		}
	}
	m := &r.Membership
	m.Hosts = slices.DeleteFunc(m.Hosts, func(h cluster.Host) bool {
		_, stays := r.Node(h.Name)
		if !stays {
			m.Removed = append(m.Removed, h.Identity)
			m.Version++
		}
		return !stays
	})
}
