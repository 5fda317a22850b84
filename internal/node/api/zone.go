package api

import (
	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
)

// CrossZone says whether commits wait for a standby outside the primary's zone. It is empty
// while the option is off. Its values are part of `status --json` and must not change.
type CrossZone string

// The states.
const (
	CrossZoneActive   CrossZone = "active"
	CrossZoneWaiting  CrossZone = "waiting"     // no commit succeeds until another zone has a synchronous standby
	CrossZoneDegraded CrossZone = "degraded"    // commits succeed within the primary's zone
	CrossZoneSingle   CrossZone = "single-zone" // no other zone has a member that could be synchronous
)

// CrossZoneOf derives the state from the cluster state and from whether commits succeed.
func CrossZoneOf(r cluster.ClusterState, committing, remoteStreams bool) CrossZone {
	switch {
	case !r.CrossZone:
		return ""
	case !r.SpansZones():
		return CrossZoneSingle
	case r.CommitsLeaveZone() && (committing || remoteStreams):
		return CrossZoneActive
	case committing:
		return CrossZoneDegraded
	}
	return CrossZoneWaiting
}

// describeZones fills in CrossZone and SameZone. It needs the members.
func (s *Status) describeZones(r cluster.ClusterState) {
	primary, _ := r.Node(r.Primary.Node)
	committing, remoteStreams := s.Open, false
	for i, m := range s.Members {
		n, _ := r.Node(cluster.NodeID(m.Node))
		s.Members[i].SameZone = r.SameZoneSpare(n.ID)
		committing = committing && m.Alarms[alarm.Stalled] == ""
		remoteStreams = remoteStreams || m.InS && m.Follows != "" && n.Zone != primary.Zone
	}
	s.CrossZone = CrossZoneOf(r, committing, remoteStreams)
}

// ZoneSummary explains CrossZone to people. It is empty while the option is off.
func (s *Status) ZoneSummary() string {
	const waiting = "WAITING for a standby outside the primary's zone; "
	switch {
	case s.CrossZone == "":
		return ""
	case s.CrossZone == CrossZoneSingle:
		return "all promotable members are in one zone, so commits stay in it"
	case s.CrossZone == CrossZoneDegraded:
		return "DEGRADED, commits stay in the primary's zone until a standby in another zone catches up"
	case s.CrossZone == CrossZoneActive || s.Electing || s.Stopped():
		return "commits wait for a standby outside the primary's zone"
	case s.Mode == "required" || s.Paused:
		return waiting + "start one, or run `holdfast cluster set --cross-zone=false`"
	}
	return waiting + "after timing.degrade, commits go on without one"
}
