package api

import (
	"fmt"
	"slices"
	"strings"
)

// describeRules warns of a standby that would refuse clients which the primary admits. It may
// have other rules on purpose, so that does not make a failover unready.
func (s *Status) describeRules(answers []*Local) {
	p := slices.IndexFunc(answers, func(l *Local) bool { return l != nil && string(l.Node) == s.Primary && l.OwnRules != nil })
	if p < 0 {
		return
	}
	for i, l := range answers {
		if l == nil || l.OwnRules == nil || s.Members[i].Role != RoleStandby {
			continue
		}
		for _, rule := range *answers[p].OwnRules {
			same := func(other string) bool { return slices.Equal(strings.Fields(rule), strings.Fields(other)) }
			if !slices.ContainsFunc(*l.OwnRules, same) {
				s.Warnings = append(s.Warnings, fmt.Sprintf("after a failover to %s, clients may be refused: its postgres.hba lacks the primary's rule for %q. Add it to node.yaml there, and run `holdfast config reload`", l.Node, withoutOptions(rule)))
				break
			}
		}
	}
}

// withoutOptions cuts a rule before its first option, which may be a password.
func withoutOptions(rule string) string {
	words := strings.Fields(rule)
	if i := slices.IndexFunc(words, func(w string) bool { return strings.Contains(w, "=") }); i >= 0 {
		words = words[:i]
	}
	return strings.Join(words, " ")
}
