package node

import (
	"encoding/json"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	for kind, message := range transport.MessageKinds() {
		s.Add(kind, reflect.TypeOf(message))
	}
	s.Add("introduction", reflect.TypeFor[transport.Handshake]())
	s.Add("bootstrap", reflect.TypeFor[change.Founder]())
	s.Add("state", reflect.TypeFor[store.Record]())
	s.Add("proposed", reflect.TypeFor[store.ProposeResponse]())
	s.Add("credential", reflect.TypeFor[certs.Credential]())
	s.Add("reply", reflect.TypeFor[api.Reply]())
	s.Add("local", reflect.TypeFor[api.Local]())
	s.Add("status", reflect.TypeFor[api.Status]())
	released.Keeps(t, "fields/node.txt", s.Fields, "heartbeat.KnowsSelfPromotion bool", "bootstrap.format int") // 1.1 reads neither
	if len(s.Untagged) > 0 {
		t.Errorf("stored or sent without a JSON tag: %v", s.Untagged)
	}
}

// Agents of different versions exchange these constants as numbers.
func TestReleasedNumbers(t *testing.T) {
	consecutive(t, 1, cluster.Switchover, cluster.FailoverAllowDataLoss, cluster.Restart, cluster.Pause, cluster.Resume,
		cluster.Fence, cluster.Unfence, cluster.Reinit)
	consecutive(t, 14, cluster.Drain)
	consecutive(t, 0, cluster.Preferred, cluster.Required)
	consecutive(t, 0, cluster.RefusesNone, cluster.RefusesStarting, cluster.RefusesStopping)
	consecutive(t, 0, quorum.Unknown, quorum.Applied, quorum.Conflict)
	consecutive(t, 0, cluster.RestartNone, cluster.RestartOptional, cluster.RestartRequired)
	consecutive(t, 0, cluster.TurnNone, cluster.TurnWaiting, cluster.TurnTaken)
	if first := string([]byte{transport.Requests, transport.Proxies, protocol.Connection}); first != "hpp" {
		t.Errorf("connections begin with %q, and were released with %q", first, "hpp")
	}
}

func consecutive[T ~uint8](t *testing.T, first T, values ...T) {
	t.Helper()
	for i, v := range values {
		if v != first+T(i) {
			t.Errorf("%T %d was released as %d", v, v, first+T(i))
		}
	}
}

func TestReleasedRaftState(t *testing.T) { released.Each(t, testRaftState) }

func testRaftState(t *testing.T, release released.Release) {
	otherStandby := cluster.NodeID("c")
	if release.Has("state/members.json") {
		otherStandby = "d"
	}
	dir := release.Copy(t, "state/register")
	held, err := quorum.Inspect(dir)
	if err != nil {
		t.Fatal(err)
	}
	p := lastProposal(t, dir, held.Last)
	c, _, err := store.Decode(quorum.Value{Epoch: p.NextEpoch, Version: p.Version + 1, Data: p.Data})
	if err != nil {
		t.Fatal(err)
	}
	r := c.State
	if r.Epoch != 2 || r.Electing() || r.Primary.Node != "b" || r.Timeline != 2 || len(r.Chain) != 2 || !r.Paused ||
		r.K != 1 || len(r.S) != 2 || r.S[0].Node != "a" || r.S[1].Node != otherStandby || r.S[0].Incarnation == 0 {
		t.Errorf("cluster state %+v", r)
	}
	if a, _ := r.Node("a"); a.Voter != held.Voter {
		t.Errorf("a is voter %d in the cluster state and %d on disk", a.Voter, held.Voter)
	}
	if want := strings.TrimSpace(string(release.Read(t, "state/system"))); c.System != want {
		t.Errorf("system identifier %q, want %q", c.System, want)
	}
}

func lastProposal(t *testing.T, dir string, index uint64) (p quorum.Proposal) {
	t.Helper()
	store, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = store.Close() }()
	for ; ; index-- {
		var entry raft.Log
		if err := store.GetLog(index, &entry); err != nil {
			t.Fatal(err)
		}
		if entry.Type == raft.LogCommand {
			if err := json.Unmarshal(entry.Data, &p); err != nil {
				t.Fatal(err)
			}
			return p
		}
	}
}
