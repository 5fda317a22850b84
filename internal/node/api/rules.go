package api

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres/hba"
)

// describeRules warns of a standby that would treat clients differently from the primary. It may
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
		if difference := ruleDifference(*answers[p].OwnRules, *l.OwnRules); difference != "" {
			s.Warnings = append(s.Warnings, fmt.Sprintf("a failover to %s may change who can log in: its postgres.hba %s. Give both node.yaml files the same rules in the same order, and run `holdfast config reload`", l.Node, difference))
		}
	}
}

// ruleDifference names a rule that only one member has, or two with different methods that are swapped.
func ruleDifference(primary, standby []string) string {
	place := func(rules []string, rule string) int {
		return slices.IndexFunc(rules, func(other string) bool { return slices.Equal(strings.Fields(rule), strings.Fields(other)) })
	}
	for _, rule := range primary {
		at := place(standby, rule)
		if at < 0 {
			return fmt.Sprintf("lacks the primary's rule %q", withoutOptions(rule))
		}
		for _, earlier := range primary[:place(primary, rule)] {
			if hba.Method(earlier) != hba.Method(rule) && place(standby, earlier) > at {
				return fmt.Sprintf("has %q before %q, unlike the primary's", withoutOptions(rule), withoutOptions(earlier))
			}
		}
	}
	for _, rule := range standby {
		if place(primary, rule) < 0 {
			return fmt.Sprintf("has the rule %q, which the primary lacks", withoutOptions(rule))
		}
	}
	return ""
}

// describeEdits warns of edits that are not in force. A restart of Postgres does not apply them.
func (s *Status) describeEdits(answers []*Local) {
	for _, l := range answers {
		if l != nil && l.PendingReload {
			s.PendingReload = append(s.PendingReload, string(l.Node))
		}
		if l != nil && len(l.PendingAgentRestart) > 0 {
			s.Warnings = append(s.Warnings, "node.yaml on "+string(l.Node)+" has changes that wait for a restart of its agent: "+strings.Join(l.PendingAgentRestart, ", "))
		}
	}
	if len(s.PendingReload) > 0 {
		s.Warnings = append(s.Warnings, s.ReloadAdvice())
	}
}

// ReloadAdvice describes a PendingReload that is not empty.
func (s Status) ReloadAdvice() string {
	return "node.yaml on " + strings.Join(s.PendingReload, ", ") + " has changes that are not in force: run `holdfast config reload` there"
}

// withoutOptions cuts a rule before its first option, which may be a password.
func withoutOptions(rule string) string {
	words := strings.Fields(rule)
	if i := slices.IndexFunc(words, func(w string) bool { return strings.Contains(w, "=") }); i >= 0 {
		words = words[:i]
	}
	return strings.Join(words, " ")
}
