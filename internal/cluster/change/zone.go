package change

import (
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

const fixCrossZone = "run `holdfast cluster set --cross-zone=false`"

// SetCrossZone turns cross-zone commits on, with the zones in members, or off.
func SetCrossZone(r *cluster.ClusterState, on bool, members cluster.Membership) error {
	if r.Membership.Version > 0 {
		members = r.Membership
	}
	r.CrossZone = on
	for _, n := range r.Nodes {
		h, _ := members.Host(n.ID)
		h.Name = n.ID
		if err := recordZone(r, h); err != nil {
			return err
		}
	}
	return nil
}

// recordZone copies a member's zone to where the core reads it.
func recordZone(r *cluster.ClusterState, h cluster.Host) error {
	if !r.CrossZone {
		h.Zone = ""
	} else if h.Zone == "" && !h.Witness && !h.Reader {
		return fmt.Errorf("cross-zone commits need a zone for %s: set it under members in node.yaml and restart the agent, or %s", h.Name, fixCrossZone)
	}
	for i := range r.Nodes {
		if r.Nodes[i].ID == h.Name {
			r.Nodes[i].Zone = h.Zone
		}
	}
	return nil
}

// CheckZoneRequirement refuses a change that starts to require another zone while none is synchronous.
func CheckZoneRequirement(before, after cluster.ClusterState) error {
	required := func(r cluster.ClusterState) bool { return r.Mode == cluster.Required && r.CrossZone }
	if required(after) && !required(before) && after.SpansZones() && !after.CommitsLeaveZone() {
		return errors.New("cross-zone commits in mode required need a synchronous standby outside the primary's zone: start one and wait for it to catch up")
	}
	return nil
}

// leavesOneZone reports whether the removal of name would end cross-zone commits.
func leavesOneZone(r cluster.ClusterState, name cluster.NodeID) bool {
	var zones []string
	for _, n := range r.Nodes {
		if n.ID != name && !n.Witness && !n.Reader && !n.Leaving {
			zones = append(zones, n.Zone)
		}
	}
	return r.SpansZones() && len(slices.Compact(zones)) == 1
}
