package store

import (
	"encoding/json"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestFormatRisesOnlyWhenUsed(t *testing.T) {
	for want, r := range []cluster.ClusterState{
		{CommonFormat: 1, Paused: true, Nodes: []cluster.Node{{ID: "a", Fenced: true}}},
		{CommonFormat: 1, Nodes: []cluster.Node{{ID: "a", KeepFenced: true, Zone: "x"}}, CrossZone: true, Settings: cluster.Settings{Revision: 1, HBA: []string{"x"}},
			Membership: cluster.Membership{Generation: 1, Version: 1, Hosts: []cluster.Host{{Address: "a:1"}}, Joins: []cluster.Join{{Number: 2, At: 1}}}},
		{CommonFormat: 2, Proxies: []cluster.ProxyCredential{{Name: "web"}}},
		{CommonFormat: 3, Rollback: cluster.Rollback{Phase: cluster.RollbackAbandoned}},
	} {
		var c Record
		if b, err := Encode("test", "1", r); err != nil || json.Unmarshal(b, &c) != nil || c.Format != want {
			t.Errorf("want format %d: %s, %v", want, b, err)
		}
	}
	if _, err := Encode("test", "1", cluster.ClusterState{Membership: cluster.Membership{Version: 1}}); err == nil {
		t.Error("wrote a field that a member may drop")
	}
	if _, err := Encode("test", "1", cluster.ClusterState{CommonFormat: 2, Chain: []cluster.Branch{{Timeline: 2, Rollback: true}}}); err == nil {
		t.Error("wrote a rollback's mark, which a member may drop")
	}
}

func TestCommonFormat(t *testing.T) {
	type formats = map[cluster.NodeID]int
	for what, c := range map[string]struct {
		recorded  int
		node      cluster.Node
		announced formats
		want      int
	}{
		"upgraded":                {0, cluster.Node{ID: "b"}, formats{"b": 1}, 1},
		"old":                     {0, cluster.Node{ID: "b"}, formats{"b": 0}, 0},
		"died before the upgrade": {0, cluster.Node{ID: "b"}, nil, 0},
		"dead and leaving":        {0, cluster.Node{ID: "b", Leaving: true}, nil, Format},
		"died after the upgrade":  {1, cluster.Node{ID: "b"}, nil, 1},
		"downgraded":              {1, cluster.Node{ID: "b"}, formats{"b": 0}, 0},
		"downgraded too late":     {1, cluster.Node{ID: "b", KeepFenced: true}, formats{"b": 0}, 1},
	} {
		if got, _ := CommonFormat(cluster.ClusterState{CommonFormat: c.recorded, Nodes: []cluster.Node{c.node}}, c.announced); got != c.want {
			t.Errorf("%s: format %d, want %d", what, got, c.want)
		}
	}
}
