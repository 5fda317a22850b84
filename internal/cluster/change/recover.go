package change

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// The lost members may have held elections that the survivor never saw. A recovery skips
// this many numbers, so that its WAL does not take the names of theirs in an archive.
const (
	skippedEpochs    = 1000
	skippedTimelines = 20
)

// Exposure says which acknowledged commits the survivor may lack. last may be outdated.
func Exposure(last cluster.ClusterState, survivor cluster.Member) string {
	const unless = ", unless the others went on without it"
	switch {
	case last.Primary == survivor:
		return "It was the primary and has every acknowledged commit" + unless + "."
	case last.InS(survivor) && last.K >= len(last.S):
		return "Every commit waited for this standby, so it has all that were acknowledged" + unless + "."
	case last.InS(survivor):
		return "It was a synchronous standby and lacks at most the last commits, which only another standby had flushed" + unless + "."
	}
	return "It was not a synchronous standby and may lack any number of acknowledged commits."
}

// Survivor is the node that a cluster is recovered from.
type Survivor struct {
	Host     cluster.Host
	Voter    uint64           // a new Raft voter ID
	Promise  cluster.Epoch    // its minimum epoch
	Postgres cluster.Postgres // inspected after Postgres stopped
	Release  cluster.Release  // of its data directory
}

// Recovered returns the state of a cluster whose only member is s, elected on a new
// timeline as in a forced failover. Settings carry over from last.
func Recovered(last cluster.ClusterState, s Survivor, now time.Time) cluster.ClusterState {
	r, pg := last, s.Postgres
	r.Epoch = max(last.Epoch, s.Promise) + skippedEpochs
	r.Named, r.Primary = r.Epoch, cluster.Member{Node: s.Host.Name, Incarnation: pg.Incarnation}
	r.Timeline = max(last.LastTimeline, pg.History[len(pg.History)-1].Timeline) + skippedTimelines
	r.LastTimeline = r.Timeline

	r.Release, r.Upgrade, r.Rollback = s.Release, cluster.Upgrade{}, cluster.Rollback{}
	if last.Release != s.Release {
		last.Chain = nil // of the other side of an upgrade
	}
	_, common, _ := cluster.Locate(last.Chain, pg.History, pg.End)
	r.Chain = slices.Clone(last.Chain[:common])
	for _, b := range pg.History[common:] {
		b.Epoch = r.Epoch - 1
		r.Chain = append(r.Chain, b)
	}
	r.Chain = append(r.Chain, cluster.Branch{Epoch: r.Epoch, Timeline: r.Timeline, Fork: pg.End, Forced: true})

	r.S, r.K, r.Paused = nil, 0, false
	r.Degraded = cluster.Degraded{LSN: pg.End, Wall: time.Duration(now.UnixNano())}
	r.Nodes = []cluster.Node{{ID: s.Host.Name, Voter: s.Voter}}
	r.CrossZone = r.CrossZone && s.Host.Zone != ""
	if r.CrossZone {
		r.Nodes[0].Zone = s.Host.Zone
	}

	s.Host.Reader = false
	old := last.Membership
	r.Membership = cluster.Membership{Generation: old.Generation + 1, Version: old.Version + 1, Hosts: []cluster.Host{s.Host}, Removed: slices.Clone(old.Removed),
		RecoveredAt: max(now.UnixMicro(), old.RecoveredAt+1)}
	for _, h := range old.Hosts {
		if h.Name != s.Host.Name {
			r.Membership.Removed = append(r.Membership.Removed, h.Identity)
			r.Membership.Former = append(r.Membership.Former, h)
		}
	}
	return r
}
