package roles

import (
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
)

// A grant follows that of its grantor, also when a revoke may have taken it away.
func TestMembershipsKeepTheirGrantors(t *testing.T) {
	source := []Role{
		{Name: "a", MemberOf: []membership{{Role: "ro", Grantor: "lead"}}},
		{Name: "b", MemberOf: []membership{{Role: "ro", Grantor: "a"}}},
		{Name: "lead", MemberOf: []membership{{Role: "ro", Admin: true, Grantor: "root"}}},
		{Name: "ro"}, {Name: "root", WasSuper: true},
	}
	const grants = `GRANT ro TO lead WITH ADMIN OPTION; GRANT ro TO a GRANTED BY lead; GRANT ro TO b`
	stale := []Role{source[0], {Name: "lead", MemberOf: []membership{{Role: "ro", Admin: true, Grantor: "b"}}}}
	for want, s := range map[string]Sets{
		grants: newSets(source, nil, nil, 16),
		"REVOKE ro FROM lead GRANTED BY b CASCADE; " + grants:              newSets(source, stale, []string{"a", "lead"}, 16),
		"GRANT ro TO a; GRANT ro TO b; GRANT ro TO lead WITH ADMIN OPTION": newSets(source, nil, nil, 15),
	} {
		if got := pgsql.Pretty(strings.Join(s.planMemberships(), "; ")); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
	if _, orphans := newSets(source, nil, nil, 16).wanted(); fmt.Sprint(orphans) != "[b in ro]" {
		t.Errorf("orphans: %v", orphans)
	}
}

func TestMembershipsOfExistingRoles(t *testing.T) {
	plain, setOnly := membership{Role: "g", Options: options(true, true)}, membership{Role: "g", Options: options(false, true)}
	for _, c := range []struct {
		source, target []membership
		fix, note      string
	}{
		{source: []membership{plain}, target: []membership{plain}},
		{source: []membership{{Role: "g"}}, target: []membership{plain}},
		{source: []membership{plain}, fix: "GRANT g TO u WITH ADMIN false, INHERIT true, SET true;"},
		{target: []membership{plain}, fix: "REVOKE g FROM u CASCADE;"},
		{source: []membership{setOnly}, target: []membership{plain}, fix: "REVOKE g FROM u CASCADE; GRANT g TO u WITH ADMIN false, INHERIT false, SET true;"},
		{target: []membership{{Role: "pg_read_all_data"}}, fix: "REVOKE pg_read_all_data FROM u CASCADE;"},
		{target: []membership{{Role: "local"}}, note: "u in local"},
		{target: []membership{{Role: "g", Admin: true, Options: options(false, false)}}, note: "u in g (ADMIN)"},
	} {
		s := newSets([]Role{{Name: "g"}, {Name: "u", MemberOf: c.source}}, []Role{{Name: "g"}, {Name: "local"}, {Name: "u", MemberOf: c.target}}, nil, 17)
		var r report.Report
		var fix, note string
		JudgeMemberships(&r, s)
		for _, o := range r.Obstacles {
			fix, _, _ = strings.Cut(pgsql.Pretty(o.Fix), " in this cluster")
		}
		for _, text := range r.Notes {
			_, note, _ = strings.Cut(strings.TrimSuffix(text, "."), ": ")
		}
		if fix != c.fix || note != c.note || len(s.planMemberships()) > 0 {
			t.Errorf("%+v: %+v, and the import would run %q", c, r, s.planMemberships())
		}
	}
}
