package node

import (
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// Three members rolled back from timeline 1. restored.json is the primary's, from the dry run.
func TestReleasedRollback(t *testing.T) {
	released.EachWith(t, "rollback", func(t *testing.T, r released.Release) {
		var phases []cluster.RollbackPhase
		var last cluster.ClusterState
		for _, c := range releasedStates(t, r, "rollback/done") {
			last = c.State
			phases = append(phases, last.Rollback.Phase)
		}
		want := []cluster.RollbackPhase{"", cluster.RollbackStopping, cluster.RollbackStarting, cluster.RollbackDone}
		if phases = slices.Compact(phases); !slices.Equal(phases, want) {
			t.Errorf("phases %q, want %q", phases, want)
		}
		rollback := last.Rollback
		if rollback.To.Timeline != 1 || rollback.GivenUp.Timeline != 1 || rollback.GivenUp.End <= rollback.To.End || !rollback.Reported {
			t.Errorf("rollback %+v", rollback)
		}
		if !slices.ContainsFunc(last.Chain, func(b cluster.Branch) bool { return b.Rollback }) {
			t.Errorf("no rollback in the history %+v", last.Chain)
		}
		own := released.Decode[api.RestoredCopy](t, r.Read(t, "rollback/restored/restored.json"))
		if own.End.End != rollback.To.End {
			t.Errorf("the copy ends at %+v, and the rollback went to %+v", own.End, rollback.To)
		}
	})
}

// The cluster had three members, a setting, a secret setting and a rule.
func TestReleasedDescription(t *testing.T) {
	released.EachWith(t, "archives/rolled-back", func(t *testing.T, r released.Release) {
		a, err := archive.Open(t.Context(), archive.Options{Options: bucket.Options{URL: "file://" + r.Copy(t, "archives/rolled-back")}}, "test")
		if err != nil {
			t.Fatal(err)
		}
		data, _, err := a.ReadDescription(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		released.Decode[description.Description](t, data)
		d, err := description.Parse(data)
		if err != nil {
			t.Fatal(err)
		}
		if d.Cluster != "test" || d.Major == 0 || len(d.Members) != 3 || len(d.Node) == 0 {
			t.Errorf("description %s", data)
		}
		if d.Settings["work_mem"] != "12MB" || len(d.HBA) != 1 || len(d.Secrets) != 1 {
			t.Errorf("settings %v, rules %q and secrets %+v", d.Settings, d.HBA, d.Secrets)
		}
	})
}
