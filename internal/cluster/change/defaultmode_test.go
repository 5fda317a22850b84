package change

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func withMembers(names ...cluster.NodeID) cluster.ClusterState {
	r := cluster.ClusterState{K: 1, WantK: 1, Primary: cluster.Member{Node: names[0], Incarnation: 1}}
	for i, id := range names {
		r.Nodes = append(r.Nodes, cluster.Node{ID: id, Voter: uint64(i + 1)})
		if i > 0 {
			r.S = append(r.S, cluster.Member{Node: id, Incarnation: 1})
		}
	}
	return r
}

func TestOnlyAModeEndsTheDefault(t *testing.T) {
	r := withMembers("a", "b", "c")
	r.ModeIsDefault = true
	if err := Set(&r, nil, 2, nil, cluster.Membership{}); err != nil || !r.ModeIsDefault {
		t.Errorf("after a change of k, ModeIsDefault is %t: %v", r.ModeIsDefault, err)
	}
	if err := Set(&r, new(cluster.Preferred), 0, nil, cluster.Membership{}); err != nil || r.ModeIsDefault {
		t.Errorf("after the choice of a mode, ModeIsDefault is %t: %v", r.ModeIsDefault, err)
	}
}

func TestLeaveOfTheSpareHostOffersPreferred(t *testing.T) {
	for _, c := range []struct {
		r      cluster.ClusterState
		mode   cluster.Mode
		offers bool
	}{
		{withMembers("a", "b", "c"), cluster.Required, true},
		{withMembers("a", "b", "c"), cluster.Preferred, false},
		{withMembers("a", "b", "c", "d"), cluster.Required, false},
	} {
		c.r.Mode = c.mode
		if warning := LeaveWarning(c.r, "c"); strings.Contains(warning, "--mode preferred") != c.offers {
			t.Errorf("%d members in mode %d: the warning is %q", len(c.r.Nodes), c.mode, warning)
		}
	}
}
