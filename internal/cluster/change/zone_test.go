package change

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestCrossZoneMembership(t *testing.T) {
	in := func(name cluster.NodeID, zone string) cluster.Host {
		return cluster.Host{Identity: cluster.Identity{Name: name}, Address: string(name), Zone: zone}
	}
	members := cluster.Membership{Hosts: []cluster.Host{in("a", "x"), in("b", "x"), in("c", "")}}
	r := cluster.ClusterState{Primary: cluster.Member{Node: "a", Incarnation: 1}, S: []cluster.Member{{Node: "c"}}, K: 1, WantK: 1, Mode: cluster.Required,
		Nodes: []cluster.Node{{ID: "a", Voter: 1}, {ID: "b", Voter: 2}, {ID: "c", Voter: 3}}}
	if SetCrossZone(&r, true, members) == nil {
		t.Error("turned on although c has no zone")
	}
	members.Hosts[2].Zone = "y"
	if err := SetCrossZone(&r, true, members); err != nil || !r.CommitsLeaveZone() || !r.SameZoneSpare("b") {
		t.Fatalf("%v: %+v", err, r)
	}
	for name, allowed := range map[cluster.NodeID]bool{"a": true, "b": true, "c": false} {
		if err := CheckLeave(r, name, present("abc")); (err == nil) != allowed {
			t.Errorf("leave %s: %v", name, err)
		}
	}
	if err := Join(&r, in("d", "x")); err != nil || !r.SameZoneSpare("d") {
		t.Errorf("join in the primary's zone: %v: %+v", err, r.Nodes)
	}
	if Join(&r, in("e", "")) == nil {
		t.Error("a standby joined without a zone")
	}
	if err := SetCrossZone(&r, false, members); err != nil || r.Nodes[0].Zone != "" {
		t.Errorf("turning it off must restore the earlier state format: %v: %+v", err, r.Nodes)
	}
}
