package membersync

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/membership"
)

// An agent knows the system identifier a moment before the lineage. In a restored cluster that
// identifier dates the old one, so it must not make either of two founders yield.
func TestFoundersOfARestoredClusterAgree(t *testing.T) {
	const system = "7300000000000000000"
	founder := func(name cluster.NodeID, known change.Lineage) change.Side {
		c := &config.Node{State: t.TempDir(), Members: []config.Member{{Name: "a"}, {Name: "b"}}}
		roster, err := membership.Load(c)
		if err != nil {
			t.Fatal(err)
		}
		return Message{Membership: roster.Current(), Lineage: known}.Side(cluster.Identity{Name: name})
	}
	reading, done := founder("a", change.Lineage{}), founder("b", change.LineageOf(cluster.ClusterState{Origin: 1800e12}, system))
	for _, m := range []change.Meeting{{Ours: reading, Theirs: done, HasVoter: true}, {Ours: done, Theirs: reading, HasVoter: true}} {
		if got := change.Meet(m); got != change.Ignore {
			t.Errorf("%s: outcome %d with %+v against %+v", m.Ours.Identity.Name, got, m.Ours.Lineage, m.Theirs.Lineage)
		}
	}
}
