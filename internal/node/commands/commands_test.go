package commands

import (
	"net"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// TestUnheard: who has to carry out an order and does not answer is named, without
// the address of a request.
func TestUnheard(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_ = l.Close()
	a := &Admin{proc: &process.Process{Self: "b"}, obs: observe.New("b", t.TempDir(), nil, nil), client: transport.NewClient("b", []cluster.NodeID{"a", "b"}, map[cluster.NodeID]string{"a": l.Addr().String()}, nil)}
	a.store = &store.Store{PeerFormats: func() map[cluster.NodeID]int { return nil }}
	a.obs.RecordView(cluster.View{ClusterState: cluster.ClusterState{Primary: cluster.Member{Node: "a"}}})
	_, err = a.Run(t.Context(), cluster.Command{Kind: cluster.Switchover})
	if err == nil || err.Error() != "this command must run on a, which is unreachable (connection refused)" {
		t.Errorf("%v", err)
	}
}
