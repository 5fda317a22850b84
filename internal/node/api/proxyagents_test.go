package api

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

func TestWarnOfOldAgents(t *testing.T) {
	for _, c := range []struct {
		name, members, agents string
		warns                 bool
	}{
		{"current", "10.0.0.1 10.0.0.2 10.0.0.3", "10.0.0.1 10.0.0.2 10.0.0.3", false},
		{"one host replaced", "10.0.0.2 10.0.0.3 10.0.0.4", "10.0.0.1 10.0.0.2 10.0.0.3", false},
		{"two hosts replaced", "10.0.0.3 10.0.0.4 10.0.0.5", "10.0.0.1 10.0.0.2 10.0.0.3", true},
		{"all hosts replaced", "10.0.0.4 10.0.0.5 10.0.0.6", "10.0.0.1 10.0.0.2 10.0.0.3", true},
		{"grown from one", "10.0.0.1 10.0.0.2 10.0.0.3", "10.0.0.1", false},
		{"the only one replaced", "10.0.0.2", "10.0.0.1", true},
		{"the chart with one pod", "db-0", "db-0 db-1 db-2", false},
		{"members by name", "db3 db4 db5", "db1 db2 db3", true},
		{"the operator's own name", "10.0.0.4 10.0.0.5 10.0.0.6", "agents.internal", false},
		{"an earlier release", "10.0.0.4 10.0.0.5 10.0.0.6", "", false},
	} {
		p := protocol.Proxy{Name: "web", Connected: true}
		for host := range strings.FieldsSeq(c.agents) {
			p.Agents = append(p.Agents, host+":7400")
		}
		s := Status{Proxies: []protocol.Proxy{p, p}}
		for host := range strings.FieldsSeq(c.members) {
			s.Members = append(s.Members, Member{Node: host, Address: host + ":7400"})
		}
		s.warnOfOldAgents()
		if warns := len(s.Warnings) > 0; warns != c.warns {
			t.Errorf("%s: the warnings are %q", c.name, s.Warnings)
		} else if warns && !strings.Contains(s.Warnings[0], `of web lists former members, so it may fail on a new host: set `+"`"+`agents: ["`+s.Members[0].Address) {
			t.Errorf("%s: the warning lacks the fix: %s", c.name, s.Warnings[0])
		}
	}
}
