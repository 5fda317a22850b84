package orchestrator

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestLeadershipOf(t *testing.T) {
	state := cluster.ClusterState{Epoch: 5, Named: 4, Primary: cluster.Member{Node: "a"}, Membership: cluster.Membership{Generation: 2}}
	term := Term{Generation: 2, Epoch: 4} // an election that has chosen nobody begins no term
	for name, c := range map[string]struct {
		view cluster.View
		self cluster.NodeID
		want Leadership
	}{
		"accepting writes": {cluster.View{ClusterState: state, Primary: true, Open: true}, "a", Leadership{term, true, true}},
		"being promoted":   {cluster.View{ClusterState: state, Primary: true}, "a", Leadership{term, true, false}},
		"standby":          {cluster.View{ClusterState: state}, "b", Leadership{}},
		"replaced":         {cluster.View{ClusterState: state, Primary: true, Open: true}, "b", Leadership{}},
	} {
		if got := LeadershipOf(c.view, c.self); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}
