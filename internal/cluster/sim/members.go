package sim

import (
	"errors"
	"reflect"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file models the agent's member list, its exchange with other agents, and its writes
// to the cluster state outside the core. The decisions are those of package change.

// errUnknownOutcome ends an update that may or may not have been committed.
var errUnknownOutcome = errors.New("outcome unknown")

func (n *node) identity() cluster.Identity { return cluster.Identity{Name: n.id, ID: n.memberID} }

func (n *node) host() cluster.Host {
	return cluster.Host{Identity: n.identity(), Address: string(n.id), Zone: n.zone(), Witness: n.witness, Reader: n.reader}
}

// configured returns the members in n's node.yaml: the founders, or for a later member everybody.
func (n *node) configured() (m cluster.Membership) {
	for _, o := range n.w.nodes {
		if o.memberID == "" || n.memberID != "" {
			m.Hosts = append(m.Hosts, o.host())
		}
	}
	return m
}

// hostsOf returns the nodes in a list, except n.
func (n *node) hostsOf(hosts []cluster.Host) (others []*node) {
	for _, h := range hosts {
		if h.Name != n.id {
			others = append(others, n.w.find(h.Name))
		}
	}
	return others
}

func (n *node) currentPeers() (peers []cluster.NodeID) {
	for _, o := range n.hostsOf(n.roster.Hosts) {
		peers = append(peers, o.id)
	}
	return peers
}

// admitEachOther reports whether two agents accept each other's connections.
func admitEachOther(a, b *node) bool {
	return a == b || a.roster.Admits(b.identity()) && b.roster.Admits(a.identity())
}

// lineage is known from the Raft log, from a read of the cluster state, or from a yield.
func (n *node) lineage() change.Lineage {
	if n.history == nil || !n.hasRead && n.voter.last().reg.Version == 0 {
		return n.adopted
	}
	return n.history.lineage
}

// isForeign reports whether n rejects the cluster state of o.
func (n *node) isForeign(o *node) bool {
	return n.lineage().Differs(o.lineage()) || n.voter.id == 0 && n.roster.CompareJoins(o.history.committed[len(o.history.committed)-1].reg.Membership) != 0
}

// rival reports whether n belongs to another history than the one that is meant to win.
func (n *node) rival() bool { return n.history != nil && n.history != n.w.raft }

// call runs serve on each reachable agent, and then done here.
func (n *node) call(to []*node, serve func(o *node), done func()) {
	w, wait := n.w, ms(20)
	for _, o := range to {
		answers := func() bool { return o.up && o.alive && !o.offline && !o.asleep() && w.calls(n.i, o.i) }
		if !answers() {
			wait = 700
		}
		n.tell(w.lifecycleRnd.between(1, 15), func() {
			if answers() {
				serve(o)
			}
		})
	}
	n.tell(wait, done)
}

// syncMembers runs once a second on every agent.
func (n *node) syncMembers() {
	if n.recovery != nil || n.starting && (n.memberID != "" || n.offline) {
		return
	}
	v := n.st.View()
	n.adopt(v.ClusterState.Membership)
	if !n.alive {
		return
	}
	if v.Leads && n.roster.Version > 0 && len(n.roster.Hosts) > len(v.ClusterState.Nodes) {
		n.update(func(r *cluster.ClusterState) error {
			if n.voter.leader {
				change.Revoke(r, n.voter.last().voters)
			}
			return nil
		}, func(cluster.ClusterState, error) {})
	}
	silent := slices.DeleteFunc(n.hostsOf(n.roster.Hosts), func(o *node) bool { return n.w.now-n.heardAt[o.i] <= 1000 })
	for _, o := range append(silent, n.hostsOf(change.FormerContacts(n.roster, n.w.wall()))...) {
		n.exchange(o)
	}
}

func (n *node) side() change.Side {
	return change.Side{Identity: n.identity(), Lineage: n.lineage(), Members: n.roster}
}

// exchange compares member lists with o.
func (n *node) exchange(o *node) {
	var theirs *change.Side
	ours := n.side()
	n.call([]*node{o}, func(o *node) {
		if o.recovery != nil {
			return
		}
		side := o.side()
		side.Members = change.ListFor(o.roster, ours.Identity)
		theirs = &side
		if change.Heeds(o.side(), ours) {
			o.meet(ours)
		}
	}, func() {
		if theirs != nil && n.recovery == nil {
			n.meet(*theirs)
		}
	})
}

func (n *node) meet(theirs change.Side) {
	last := n.voter.last()
	switch change.Meet(change.Meeting{Ours: n.side(), Theirs: theirs, Logged: last.reg.Membership, HasVoter: n.disk.HasVoter,
		SoleVoter: slices.Equal(last.voters, []uint64{n.voter.id}), Mutation: n.w.sch.Mutation}) {
	case change.Adopt:
		n.adopt(theirs.Members)
	case change.Yield:
		n.w.logf("%s: yields to the cluster of %s", n.id, theirs.Identity.Name)
		n.setAside(change.SetAside(n.w.sch.Mutation), theirs)
	case change.Withdraw:
		n.roster = theirs.Members
		n.exitRemoved()
	}
}

func (n *node) adopt(m cluster.Membership) {
	if !m.After(n.roster) {
		return
	}
	n.roster = m
	if !m.Admits(n.identity()) {
		n.exitRemoved()
		return
	}
	n.deliver(cluster.PeersChanged{Peers: n.currentPeers()})
}

func (n *node) exitRemoved() {
	n.w.logf("%s: was removed; stops Postgres and exits", n.id)
	n.stopAgent()
	n.halt()
}

// readState reads linearizably, outside the core.
func (n *node) readState(done func(r cluster.ClusterState, ok bool)) {
	id := n.w.uid()
	n.requests[id] = func(e cluster.Event) { x, _ := e.(cluster.ReadDone); done(x.ClusterState, x.OK) }
	n.read(cluster.ReadState{ID: id})
}

func (n *node) proposeState(from, next cluster.ClusterState, done func(cluster.ProposeDone)) {
	id := n.w.uid()
	n.requests[id] = func(e cluster.Event) { x, _ := e.(cluster.ProposeDone); done(x) }
	n.propose(cluster.Propose{ID: id, Proposal: cluster.Proposal{Expect: from.Version, ExpectEpoch: from.Epoch, Next: next}})
}

// answered takes the answer to readState or proposeState, and reports whether e is one.
func (n *node) answered(e cluster.Event) bool {
	var id uint64
	switch x := e.(type) {
	case cluster.ReadDone:
		id = x.ID
	case cluster.ProposeDone:
		id = x.ID
	}
	done := n.requests[id]
	if done != nil {
		delete(n.requests, id)
		done(e)
	}
	return done != nil
}

// update is the agent's compare-and-swap outside elections. It retries for ten seconds.
func (n *node) update(edit func(*cluster.ClusterState) error, done func(cluster.ClusterState, error)) {
	deadline := n.w.now + 10000
	var try func()
	retry := func() {
		if n.w.now > deadline {
			done(cluster.ClusterState{}, errUnknownOutcome)
			return
		}
		n.tell(500, try)
	}
	try = func() {
		n.readState(func(r cluster.ClusterState, ok bool) {
			if !ok || r.Version == 0 || r.Electing() {
				retry()
				return
			}
			next := r.Clone()
			if err := edit(&next); err != nil || reflect.DeepEqual(next, r) {
				done(r, err)
				return
			}
			n.proposeState(r, next, func(x cluster.ProposeDone) {
				if x.Outcome != cluster.Committed {
					retry()
				} else if !n.interrupted() {
					n.deliver(cluster.Applied{Version: x.ClusterState.Version, Epoch: x.ClusterState.Epoch})
					done(x.ClusterState, nil)
				}
			})
		})
	}
	try()
}
