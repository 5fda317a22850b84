package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// FailoverObstacle says why writes would not resume automatically if the primary's host failed
// now, or why a member could not restart, or returns "". It judges from the latest heartbeats, and no election depends on it.
// The silent nodes have just failed to confirm their last heartbeats.
func (s State) FailoverObstacle(silent ...NodeID) string {
	return cmp.Or(s.UrgentObstacle(silent...), (&machine{State: s}).restartObstacle(true))
}

// UrgentObstacle is FailoverObstacle without the faults that matter only at a member's next start.
func (s State) UrgentObstacle(silent ...NodeID) string {
	m := &machine{State: s}
	m.discount(silent)
	primary, _ := m.cluster.Node(m.cluster.Primary.Node)
	switch {
	case !m.known:
		return "the cluster state has not been read"
	case m.alarms.has(alarm.NoQuorum) && m.version > m.cluster.Version:
		return "this agent cannot read the current cluster state"
	case m.cluster.Upgrade.RejectsClients():
		return "a major upgrade is in progress"
	case m.cluster.Rollback.Active():
		return "a rollback is in progress"
	case m.cluster.Electing():
		return "an election is in progress"
	case m.cluster.Paused:
		return "automatic failover is paused until `holdfast resume`"
	case primary.Fenced:
		return "the primary is fenced"
	case len(m.cluster.S) == 0:
		return "there is no synchronous standby"
	case m.cluster.InS(m.cluster.Primary):
		return "the new primary is not accepting writes yet"
	case m.sparesSilentPrimary():
		return "the primary is silent, but is kept for now because it is overloaded and the last failover did not help"
	}
	return cmp.Or(m.raftObstacle(), m.standbyObstacle(), m.linkObstacle(), m.commitObstacle(), m.restartObstacle(false))
}

// discount forgets the heartbeats of the silent nodes, unless a blocked link explains their silence.
func (m *machine) discount(silent []NodeID) {
	for _, id := range silent {
		i := slices.IndexFunc(m.peers, func(p peer) bool { return p.id == id })
		if b := m.blocked(m.cfg.Self, id); i >= 0 && !b.Agent && !b.NoCall {
			m.peers = slices.Clone(m.peers)
			m.peers[i].heard = false
		}
	}
}

// restartObstacle requires that every reachable member could start Postgres again: after a power
// cut there would be nobody to elect, and after a failover the former primary would stay away.
func (m *machine) restartObstacle(onlyAtStart bool) string {
	for _, n := range m.cluster.Nodes {
		if hb, ok := m.latest(n.ID); ok && hb.CannotStart != "" && hb.OnlyAtStart == onlyAtStart && !n.Leaving {
			return string(n.ID) + " could not restart: " + hb.CannotStart
		}
	}
	return ""
}

// ownProblem includes a swapped directory, which acknowledges commits but does not report in an election.
func (m *machine) ownProblem() string {
	if m.pg.Upstream != "" && m.disk.Incarnation != m.pg.Incarnation {
		return "its data directory was replaced by another one; if no rebuild begins, run `holdfast reinit`"
	}
	return m.pg.Problem
}

// cannotStart says why this member would not serve again after a restart.
func (m *machine) cannotStart() (why string, onlyAtStart bool) {
	if m.pg.NoXIDs { // every primary begins with a commit, and a promoted standby would lack IDs too
		return m.pg.WritesFail(), false
	}
	if m.agent.CannotStart != "" {
		return m.agent.CannotStart, m.agent.OnlyAtStart
	}
	return m.pg.CannotStart, m.pg.CannotStart != ""
}

// Heartbeats returns the latest heartbeat of this node and of each peer that it hears.
func (s State) Heartbeats() map[NodeID]Heartbeat {
	m := &machine{State: s}
	all := map[NodeID]Heartbeat{m.cfg.Self: m.ownHeartbeat()}
	for _, p := range m.peers {
		if m.fresh(p.id) {
			all[p.id] = p.hb
		}
	}
	return all
}

// latest returns a node's current heartbeat, and false if its agent is silent.
func (m *machine) latest(id NodeID) (Heartbeat, bool) {
	switch {
	case id == m.cfg.Self:
		return m.ownHeartbeat(), true
	case m.fresh(id):
		return m.peer(id).hb, true
	}
	return Heartbeat{}, false
}

// raftObstacle requires a Raft majority without the primary.
func (m *machine) raftObstacle() string {
	voters, left := max(0, len(m.cluster.Membership.Hosts)-len(m.cluster.Nodes)), 0 // Raft may still count those that are leaving
	var causes []string
	inRaft := m.raftVoters()
	for _, n := range m.cluster.Nodes {
		if n.Voter == 0 {
			continue
		}
		voters++
		switch hb, ok := m.latest(n.ID); {
		case n.ID == m.cluster.Primary.Node:
		case !ok:
			causes = append(causes, "the agent on "+string(n.ID)+" is unreachable")
		case hb.Voter != n.Voter || hb.VoterIndex == 0, inRaft != nil && !slices.Contains(inRaft, n.Voter):
			causes = append(causes, string(n.ID)+" is not voting")
		case hb.DiskHangs: // a vote must be flushed
			causes = append(causes, "the disk of "+string(n.ID)+" hangs")
		default:
			left++
		}
	}
	if 2*left > voters {
		return ""
	}
	return "no Raft majority without the primary: " + cmp.Or(strings.Join(causes, ", "), "add a member or a witness")
}

// raftVoters returns the voters as the Raft leader last reported them, or nil.
func (m *machine) raftVoters() []uint64 {
	for _, n := range m.cluster.Nodes {
		if hb, ok := m.latest(n.ID); ok && hb.RaftVoters != nil {
			return hb.RaftVoters
		}
	}
	return nil
}

// standbyObstacle requires a promotion quorum with a candidate. One standby with a problem is an
// obstacle even beside a healthy one, because the election goes to whichever has the most WAL.
func (m *machine) standbyObstacle() string {
	var missing, problems []string
	candidates := 0
	for _, s := range m.cluster.S {
		hb, ok := m.latest(s.Node)
		if !ok || hb.Member != s {
			missing = append(missing, string(s.Node))
		} else if problem := m.standbyProblem(hb); problem != "" {
			problems = append(problems, string(s.Node)+": "+problem)
		} else if hb.Qualified {
			candidates++
		}
	}
	switch need, _ := m.cluster.Quorum(); {
	case len(m.cluster.S)-len(missing) < need:
		return fmt.Sprintf("an election needs %d of %d synchronous standbys; unavailable: %s", need, len(m.cluster.S), strings.Join(missing, ", "))
	case len(problems) > 0:
		return strings.Join(problems, "; ")
	case candidates == 0:
		return "no synchronous standby can be promoted"
	}
	return ""
}

func (m *machine) standbyProblem(hb Heartbeat) string {
	switch {
	case hb.Problem != "":
		return hb.Problem
	case hb.Pages.Damage != "":
		return "damaged pages in " + hb.Pages.Damage
	case hb.Broken:
		return "WAL replay is stuck"
	case !hb.Disk:
		return "the disk is full or a test write failed"
	case !hb.Healthy:
		return "Postgres is not running"
	case hb.Starting:
		return "Postgres is starting"
	case hb.NotStreaming:
		return "not streaming from the primary"
	case hb.Timeline != m.cluster.Timeline:
		return "not on the primary's timeline"
	}
	return m.unreachable(hb.Member.Node)
}

// commitObstacle requires that the next primary has standbys to acknowledge its commits, unless it
// may degrade.
func (m *machine) commitObstacle() string {
	survivors := without(append(m.spareStandbys(), m.cluster.S...), func(s Member) bool { return !m.fresh(s.Node) })
	left := len(survivors) - 1 // one is promoted
	if m.cluster.Mode == Required && left >= m.cluster.K && m.cluster.SpansZones() && m.cluster.inOneZone(survivors) {
		return "commits would block in mode required: the next primary would have no standby in another zone"
	}
	if m.cluster.Mode != Required || left >= m.cluster.K {
		return ""
	}
	return fmt.Sprintf("commits would block in mode required: the next primary would have %d of %d synchronous standbys", left, m.cluster.K)
}

// StalledFor returns how long commits have been blocked on this primary, or 0.
func (s State) StalledFor() time.Duration {
	if !s.alarms.has(alarm.Stalled) || s.sync.short == 0 {
		return 0
	}
	return s.now - s.sync.short
}
