package node

import (
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// releasedStates returns each cluster state in a released Raft log. Today's code must keep all of
// its values, and must not need a later format for them.
func releasedStates(t *testing.T, r released.Release, stateDir string) (states []store.Record) {
	t.Helper()
	db, err := raftboltdb.NewBoltStore(filepath.Join(r.Copy(t, stateDir), "register", "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = db.Close() }()
	var entry raft.Log
	for index := uint64(1); db.GetLog(index, &entry) == nil; index++ {
		if entry.Type != raft.LogCommand {
			continue
		}
		p := released.Decode[quorum.Proposal](t, entry.Data)
		released.Decode[store.Record](t, p.Data)
		c, _, err := store.Decode(quorum.Value{Epoch: p.NextEpoch, Version: p.Version + 1, Data: p.Data})
		if format := store.FormatOf(c.State); err != nil || format != max(c.Format, store.OldestFormat) {
			t.Fatalf("entry %d has format %d and now needs %d: %v", index, c.Format, format, err)
		}
		states = append(states, c)
	}
	if len(states) == 0 {
		t.Fatal("the Raft log has no cluster state")
	}
	return states
}

func TestReleasedProxyCredential(t *testing.T) {
	released.EachWith(t, "proxy", func(t *testing.T, r released.Release) {
		p, err := config.ParseProxy("proxy.yaml", r.Read(t, "proxy/proxy.yaml"))
		if err != nil {
			t.Fatal(err)
		}
		states := releasedStates(t, r, "state")
		want := []cluster.ProxyCredential{{Name: "web", TokenHash: protocol.HashToken(p.Token), Roles: []string{"app"}}}
		if got := states[len(states)-1].State.Proxies; !reflect.DeepEqual(got, want) {
			t.Errorf("credentials %+v, want %+v", got, want)
		}
	})
}

// A node that misread these files could bootstrap a second cluster, or yield to one.
func TestReleasedLineage(t *testing.T) {
	released.EachWith(t, "state/lineage.json", func(t *testing.T, r released.Release) {
		c := &config.Node{State: r.Copy(t, "state"), Identity: r.Copy(t, "identity")}
		states := releasedStates(t, r, "state")
		last := states[len(states)-1]
		if got, want := lineage.Load(c.State).Get(), change.LineageOf(last.State, last.System); got != want || got.Born == 0 {
			t.Errorf("stored lineage %+v, and the cluster state's is %+v", got, want)
		}
		if lineage.EarlierDatabase(c, r.Read(t, "identity/ca.crt")) == "" {
			t.Error("bootstrapped.json does not prevent another bootstrap")
		}
	})
}

// The first upgrade from PostgreSQL 14 to 15 was aborted while cloning, and the second completed.
func TestReleasedMajorUpgrade(t *testing.T) {
	released.EachWith(t, "upgrade", func(t *testing.T, r released.Release) {
		var phases []cluster.UpgradePhase
		entered := map[string]cluster.Release{} // by phase, in the first attempt that reached it
		for _, c := range releasedStates(t, r, "upgrade/done") {
			s, u := c.State, c.State.Upgrade
			if u.Phase == "" || len(phases) > 0 && phases[len(phases)-1] == u.Phase {
				continue
			}
			if !slices.Contains(phases, u.Phase) {
				entered[string(u.Phase)] = s.Release
			}
			phases = append(phases, u.Phase)
			if u.From.Major != 14 || u.To.Major != 15 || u.To.Bin == "" || u.Since != s.Version {
				t.Errorf("version %d has the upgrade %+v", s.Version, u)
			}
			if u.Phase == cluster.UpgradeCloning && (u.Keeper.Node == "" || u.End == 0 || len(u.Chain) == 0 || s.Release.Major != 15 || s.Release.FirstSystem != c.System) {
				t.Errorf("cannot roll back %+v from %+v", u, s.Release)
			}
		}
		if want := []cluster.UpgradePhase{
			cluster.UpgradeStopping, cluster.UpgradeConverting, cluster.UpgradeCloning, cluster.UpgradeRollingBack, cluster.UpgradeRolledBack,
			cluster.UpgradeStopping, cluster.UpgradeConverting, cluster.UpgradeCloning, cluster.UpgradeAnalyzing, cluster.UpgradeDone,
		}; !slices.Equal(phases, want) {
			t.Errorf("phases %v, want %v", phases, want)
		}
		for phase, archive := range map[string]string{"cloning": "test-pg15", "rolled-back": "test", "done": "test-pg15"} {
			released.Decode[pgversion.File](t, r.Read(t, "upgrade/"+phase+"/postgres-version.json"))
			c := &config.Node{Cluster: "test", State: r.Copy(t, "upgrade/"+phase)}
			f, err := pgversion.Load(c)
			if err != nil || f.Release != entered[phase] || f.Bins[14] == "" || f.Bins[15] == "" || pgversion.ArchiveName(c) != archive {
				t.Errorf("%s: the node has %+v and the archive %s, the cluster %+v: %v", phase, f, pgversion.ArchiveName(c), entered[phase], err)
			}
		}
	})
}
