package maintenance

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestCostOfStop(t *testing.T) {
	const b, c = 1, 2
	for name, x := range map[string]struct {
		change func(*api.Status)
		want   string
	}{
		"one of two standbys": {func(*api.Status) {}, ""},
		"the second member":   {func(s *api.Status) { s.Members[c].Answers = false }, "no majority"},
		"a stopped cluster":   {func(s *api.Status) { s.Open, s.Members[c].Answers = false, false }, ""},
		"a required standby":  {func(s *api.Status) { s.Members[b].InS, s.Members[c].InS = true, false }, "commits may wait"},
		"the last standby":    {func(s *api.Status) { s.Degraded = &api.Degraded{} }, "only on a"},
		"a reader":            {func(s *api.Status) { s.Degraded, s.Members[b].Role = &api.Degraded{}, api.RoleReader }, ""},
		"the only copy":       {func(s *api.Status) { s.Asked = "a" }, "writes stop"},
		"the only node":       {func(s *api.Status) { s.Asked, s.Members = "a", s.Members[:1] }, ""},
	} {
		s := api.Status{Open: true, K: 1, Primary: "a", Asked: "b", Members: []api.Member{
			{Node: "a", Role: api.RolePrimary, Answers: true},
			{Node: "b", Role: api.RoleStandby, Answers: true},
			{Node: "c", Role: api.RoleStandby, Answers: true, InS: true},
		}}
		x.change(&s)
		if got := costOfStop(s); !strings.Contains(got, x.want) || x.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", name, got, x.want)
		}
	}
}
