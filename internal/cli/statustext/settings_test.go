//go:build linux

package statustext

import (
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestListKeepsEachMembersOrderOfRules(t *testing.T) {
	l := api.SettingsList{Members: []api.MemberReply{{Node: "X"}, {Node: "Y"}, {Node: "Z"}}}
	for i, rules := range []string{"one two", "two one", "three one two"} {
		l.Members[i].HBA = strings.Fields(rules)
	}
	for _, m := range l.Members {
		var got []string
		for line := range strings.Lines(Settings(l)) {
			if rule, members, _ := strings.Cut(line, "node.yaml"); strings.Contains(members, m.Node) {
				got = append(got, strings.TrimSpace(rule))
			}
		}
		if !slices.Equal(got, m.HBA) {
			t.Errorf("%s: got %q, want %q", m.Node, got, m.HBA)
		}
	}
}
