package check

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

// importable returns facts without an obstacle.
func importable() facts {
	return facts{
		source:  sourceFacts{Version: 150008, ConnectionLimit: -1, FreeSlots: 2, FreeSenders: 2, WALLevel: "logical", OwnsDatabase: true, CanCreate: true},
		target:  targetFacts{Major: 15, FreeWorkers: 1},
		members: map[string]MemberFacts{"a": {}},
	}
}

// Each row changes one fact, and expects one obstacle.
func TestJudge(t *testing.T) {
	spec := state.Spec{Database: "shop", Jobs: 2}
	if r := judge(spec, importable()); len(r.Obstacles) > 0 {
		t.Fatalf("an importable database has the obstacles %q", r.Obstacles)
	}
	for problem, change := range map[string]func(*facts){
		"already has a database shop": func(f *facts) { f.existing.OID = 16384 },
		"this cluster the older 15":   func(f *facts) { f.source.Version = 160004 },
		"the source is a standby":     func(f *facts) { f.source.Standby = true },
		"wal_level = replica":         func(f *facts) { f.source.WALLevel = "replica" },
		"1 free replication slots":    func(f *facts) { f.source.FreeSlots = 1 },
		"extension x is missing on a": func(f *facts) { f.members["a"] = MemberFacts{Missing: []string{"extension x"}} },
	} {
		f := importable()
		change(&f)
		got := judge(spec, f).Obstacles
		if len(got) != 1 || !strings.Contains(got[0].Problem, problem) || got[0].Fix == "" {
			t.Errorf("got %q, want one obstacle with %q and a fix", got, problem)
		}
	}
}
