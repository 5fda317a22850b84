package cluster

import "slices"

// This file raises a mode that nobody chose to required, once the cluster has grown. Nothing lowers it.

// CanSpareHost reports whether mode required would keep writing after the loss of any one of the
// members that counts admits. config.Node.DefaultMode applies the same rule to a new cluster.
func (r ClusterState) CanSpareHost(counts func(NodeID) bool) bool {
	members, zones := 0, map[string]int{}
	for _, n := range r.Nodes {
		if !n.Witness && !n.Reader && !n.Leaving && counts(n.ID) {
			members++
			zones[n.Zone]++
		}
	}
	for _, n := range zones {
		if isOnlyOtherZone := len(zones) == 2 && n == 1; r.CrossZone && isOnlyOtherZone {
			return false
		}
	}
	return members >= r.WantK+2 // the primary, its standbys and the lost host
}

// sparesHostNow is CanSpareHost for the members that this open primary sees at work.
func (m *machine) sparesHostNow() bool {
	r := m.cluster
	if m.lead.phase != leadOpen || r.K != r.WantK || r.SpansZones() && !r.CommitsLeaveZone() {
		return false
	}
	return r.CanSpareHost(func(id NodeID) bool {
		n, _ := r.Node(id)
		if id == m.cfg.Self {
			return true
		}
		if n.Voter == 0 || n.Fenced || !m.alive(id) {
			return false
		}
		hb := m.peer(id).hb
		return (r.InS(hb.Member) || r.SameZoneSpare(id)) && hb.Healthy && !hb.NotStreaming
	})
}

// raiseDefaultMode makes the mode required after Timing.Spare without a break, so that the overlap in
// the replacement of a host does not count. A new primary or agent process counts anew.
func (m *machine) raiseDefaultMode() {
	r := m.cluster
	if !r.ModeIsDefault || r.Mode != Preferred || !m.sparesHostNow() && !m.is(RaisesModeUnspared) {
		m.sparesSince = 0
		return
	}
	if m.sparesSince == 0 {
		m.sparesSince = max(m.now, 1)
	}
	isLeaving := func(n Node) bool { return n.Leaving }
	operationRuns := r.Paused || r.Upgrade.Active() || r.Rollback.Active() || slices.ContainsFunc(r.Nodes, isLeaving)
	settled := m.lead.phase == leadOpen && m.hand.phase == handNone && m.sync.change == changeNone
	if operationRuns || !settled || m.now-m.sparesSince < m.cfg.Timing.Spare {
		return
	}
	r.Mode, r.ModeIsDefault = Required, false
	m.propose(propAdmin, r, "set mode required, because the cluster can spare a host and no mode was chosen")
}
