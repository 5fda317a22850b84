package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file models what an agent does before its core runs: bootstrap and join.

// lifecycleState is what a host keeps for bootstrap, membership and recovery.
type lifecycleState struct {
	memberID    string // empty for a founder
	uninstalled bool   // a later member before `cluster join`
	hadDatabase bool   // the marker beside its certificate, which outlives a wipe
	cannotClone bool
	roster      cluster.Membership
	history     *raft // that its Raft log and data belong to; nil while blank
	hasRead     bool
	adopted     change.Lineage // of the cluster that it yielded to
	yielding    *change.Side
	recovery    *recoveryFile
	former      *formerLog
	noLogDir    bool // the Raft directory is gone until the next start
	snapshot    *snapshot

	interruptions []interruption // the first is being counted down
	whole         []files        // see checkWhole

	// In the agent's memory.
	starting   bool // the core is not running yet
	offline    bool // nor is anything else but a list of steps
	heardAt    [8]ms
	heartbeats [8]cluster.Heartbeat // the latest of each node
	joins      cluster.Membership   // in its handshake
	requests   map[uint64]func(cluster.Event)
	consent    consent
}

// reinitialize restarts the agent within its operating system process.
func (n *node) reinitialize() {
	kept := n.consent
	n.stopAgent()
	n.consent = kept
	n.startAgent()
}

// startUp takes a new agent process to the start of its core.
func (n *node) startUp() {
	n.checkWhole()
	if n.yielding != nil {
		n.setAside(change.ResumeSetAside(n.w.sch.Mutation), *n.yielding)
		return
	}
	n.noLogDir = false
	n.resumeRecovery(n.enterCluster)
}

func (n *node) enterCluster() {
	switch {
	case !n.roster.Admits(n.identity()):
		n.exitRemoved()
	case n.memberID != "" && n.roster.Version == 0:
		n.join()
	case n.memberID == "" && change.IsBlank(n.disk):
		delay := ms(0)
		if len(n.roster.Hosts) == 1 {
			delay = 2000
		}
		n.tell(delay, n.decideStartup)
	default:
		n.startCore()
	}
}

func (n *node) founder() change.Founder {
	last := n.voter.last()
	return change.Founder{Node: string(n.id), Voter: n.disk.Voter, Last: n.disk.VoterIndex, Version: max(last.reg.Version, n.st.View().ClusterState.Version),
		HasData: n.disk.Incarnation != 0, Unwritten: last.reg.Version == 0 && n.w.hasQuorum(n), Objection: n.objection()}
}

func (n *node) objection() string {
	if n.hadDatabase {
		return "it has had a database"
	}
	return ""
}

func (n *node) decideStartup() {
	hosts := n.hostsOf(n.configured().Hosts)
	answers := make([]change.Founder, len(hosts))
	for i, o := range hosts {
		answers[i] = change.Founder{Node: string(o.id), Silent: "no answer"}
	}
	n.call(hosts, func(o *node) {
		if admitEachOther(n, o) {
			answers[slices.Index(hosts, o)] = o.founder()
		}
	}, func() {
		switch choice, _ := change.DecideStartup(n.roster, answers, n.objection()); choice {
		case change.Rejoin, change.Finish:
			n.startCore()
		case change.Bootstrap:
			n.steps(func() { n.disk.HasPromise = true }, n.bootstrapRaft, n.startCore)
		default:
			n.tell(200, n.decideStartup)
		}
	})
}

func founderID(n *node) uint64 { return uint64(n.i + 1) }

func (n *node) bootstrapRaft() {
	if n.roster.Version > 0 { // a list was adopted since the decision
		n.reinitialize()
		return
	}
	first := entry{term: 1, ok: true, from: -1, id: 1}
	for _, h := range n.configured().Hosts {
		first.voters = append(first.voters, founderID(n.w.find(h.Name)))
	}
	n.history = n.w.raft
	if n.w.state().Version > 0 || len(first.voters) == 1 && len(n.w.raft.committed) > 1 {
		n.history = &raft{committed: []entry{first}}
		n.w.logf("%s: bootstraps a second cluster", n.id)
		if n.w.state().Version == 0 {
			n.w.raft = n.history
		}
	}
	n.voter = voter{id: founderID(n), log: []entry{first}, term: 1, commit: 1}
	n.disk.Voter, n.disk.HasVoter, n.disk.VoterIndex = n.voter.id, true, 1
	n.startVoter(cluster.StartVoter{Voter: n.voter.id})
}

// firstWrite runs on the first founder until the cluster state exists.
func (n *node) firstWrite() {
	n.readState(func(r cluster.ClusterState, ok bool) {
		switch {
		case !ok:
			n.tell(100, n.firstWrite)
		case r.Version > 0:
		case n.disk.Incarnation == 0:
			n.steps(n.initdb, n.reinitialize)
		default:
			var nodes []cluster.Node
			for _, h := range n.configured().Hosts {
				nodes = append(nodes, cluster.Node{ID: h.Name, Voter: founderID(n.w.find(h.Name)), Witness: h.Witness, Reader: h.Reader})
			}
			n.history.lineage = change.Lineage{Born: n.pg.born}
			first := change.FirstState(cluster.Member{Node: n.id, Incarnation: n.pg.inc}, n.pg.hist, nodes, n.w.sch.Mode, n.w.sch.K)
			n.proposeState(r, first, func(cluster.ProposeDone) {
				if !n.interrupted() {
					n.firstWrite()
				}
			})
		}
	})
}

func (n *node) initdb() {
	n.pg = postgres{exists: true, inc: cluster.Incarnation(n.w.uid()), instance: n.w.uid(), durable: 3, replayed: 3, primaryD: true, controlTL: 1,
		durSSN: cluster.SSN{K: 1}, born: n.w.wall().UnixMicro()}
	for range n.pg.durable {
		n.pg.append(rec{tl: 1, uid: n.w.uid()})
	}
	n.disk.Incarnation = n.pg.inc
}

// join asks the contacts for their member list, and then one of them to add this node.
func (n *node) join() {
	var newest cluster.Membership
	var contact *node
	n.call(n.hostsOf(n.roster.Hosts), func(o *node) {
		list := change.ListFor(o.roster, n.identity())
		if o.recovery == nil && (o.memberID == "" || list.Version > 0) && (contact == nil || list.After(newest)) {
			contact, newest = o, list
		}
	}, func() {
		switch arrival := change.DecideArrival(n.identity(), n.disk, newest); {
		case contact == nil:
			n.tell(1000, n.join)
		case arrival == change.AdoptList:
			n.roster = newest
			n.startCore()
		case arrival == change.RequestJoin:
			n.call([]*node{contact}, func(o *node) {
				o.update(func(r *cluster.ClusterState) error { return change.Admit(r, n.host(), o.roster, o.w.wall()) },
					func(r cluster.ClusterState, _ error) { o.adopt(r.Membership) })
			}, func() {
				if !n.interrupted() {
					n.tell(300, n.join)
				}
			})
		default:
			n.stopAgent()
		}
	})
}

// snapshot is an image of a host's disks.
type snapshot struct {
	pg     postgres
	disk   cluster.Disk
	voter  voter
	roster cluster.Membership
	of     *raft
}

// takeSnapshot keeps an image of a founder that is still alone.
func (n *node) takeSnapshot() {
	if !n.up || !n.pg.exists || len(n.roster.Hosts) > 1 || n.voter.commit < len(n.voter.log) || len(n.voter.last().reg.Nodes) != 1 || n.rival() || n.roster.Version > 0 {
		return
	}
	p := n.pg
	n.snapshot = &snapshot{postgres{exists: true, inc: p.inc, wal: slices.Clone(p.wal[:p.durable]), hist: p.hist, durable: p.durable, primaryD: true,
		controlTL: 1, durSSN: p.durSSN}, n.disk, n.voter, n.roster, n.history}
}

// restoreSnapshot brings a powered-off host back as it was. It then continues a history of its own.
func (n *node) restoreSnapshot() {
	s := n.snapshot
	if n.pg.inc == s.pg.inc {
		n.w.noteLost(n.member(), n.pg.wal, s.pg.durable)
	}
	n.wipe()
	n.snapshot, n.pg, n.disk, n.voter, n.roster = nil, s.pg, s.disk, s.voter, s.roster
	n.voterDown()
	n.history = &raft{committed: slices.Clone(s.voter.log), lineage: s.of.lineage}
}
