package node

import (
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/membership"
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

var alarmZoneDegraded = alarm.Define("zone-degraded")

// crossZoneOf derives the state from the cluster state and from whether commits succeed.
func crossZoneOf(r cluster.Register, committing, remoteStreams bool) CrossZone {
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
func (s *Status) describeZones(r cluster.Register) {
	primary, _ := r.Node(r.Primary.Node)
	committing, remoteStreams := s.Open, false
	for i, m := range s.Members {
		n, _ := r.Node(cluster.NodeID(m.Node))
		s.Members[i].SameZone = r.SameZoneSpare(n.ID)
		committing = committing && m.Alarms[cluster.AlarmStalled.String()] == ""
		remoteStreams = remoteStreams || m.InS && m.Follows != "" && n.Zone != primary.Zone
	}
	s.CrossZone = crossZoneOf(r, committing, remoteStreams)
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

func (a *agent) checkZones(v cluster.View) {
	text := ""
	if crossZoneOf(v.Register, v.Open, false) == CrossZoneDegraded {
		text = "no synchronous standby in another zone: new commits would not survive the loss of the primary's zone"
	}
	a.board.Set(alarmZoneDegraded, text)
}

// bootstrapZones applies cross_zone to the first cluster state.
func (a *agent) bootstrapZones(r *cluster.Register) error {
	if a.c.CrossZone && r.CommonFormat < 1 {
		a.log.Warn("cross-zone commits are off because a member runs an older version; upgrade it and run `holdfast cluster set --cross-zone`")
		return nil
	}
	return membership.SetCrossZone(r, a.c.CrossZone, a.roster.Current())
}

func zoneMetrics(_ *agent, l Local, m metrics) {
	m.flag("cross_zone_commits", "1 if commits wait for a standby outside the primary's zone.", l.Register.CommitsLeaveZone())
}
