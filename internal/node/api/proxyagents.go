package api

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// AgentsLine returns the line of proxy.yaml that lists the members, without the named ones.
func (s Status) AgentsLine(without ...string) string {
	var addresses []string
	for _, m := range s.Members {
		if !slices.Contains(without, m.Node) {
			addresses = append(addresses, strconv.Quote(m.Address))
		}
	}
	return "agents: [" + strings.Join(addresses, ", ") + "]"
}

// warnOfOldAgents names each proxy.yaml that is about to stop working on a new host. A running
// proxy has saved the members, but a new one knows only the file.
func (s *Status) warnOfOldAgents() {
	var names []string
	for _, p := range s.Proxies {
		if p.Connected && s.agentsAreOld(p.Agents) && !slices.Contains(names, p.Name) {
			names = append(names, p.Name)
		}
	}
	if len(names) > 0 {
		s.Warnings = append(s.Warnings, "the proxy.yaml of "+strings.Join(names, ", ")+" lists former members, so it may fail on a new host: set `"+
			s.AgentsLine()+"` in every copy. This warning ends when those proxies next start")
	}
}

// agentsAreOld reports whether the list has former members, and could not lose one of the others.
func (s *Status) agentsAreOld(agents []string) bool {
	members := s.AgentAddresses()
	current := slices.DeleteFunc(slices.Clone(agents), func(address string) bool { return !slices.Contains(members, address) })
	return ListsFormerMember(agents, members) && len(current) < min(2, len(agents), len(members))
}

// AgentAddresses returns the address of each member's agent.
func (s Status) AgentAddresses() (addresses []string) {
	for _, m := range s.Members {
		addresses = append(addresses, m.Address)
	}
	return addresses
}

// ListsFormerMember reports whether the agents of a proxy.yaml include an address that no member has.
// It is false for a list with a name that the operator keeps current.
func ListsFormerMember(agents, members []string) bool {
	isName := func(address string) bool { return !isIPAddress(address) }
	others := slices.DeleteFunc(slices.Clone(agents), func(address string) bool { return slices.Contains(members, address) })
	hasOperatorsName := slices.ContainsFunc(others, isName) && !slices.ContainsFunc(members, isName)
	return len(others) > 0 && !hasOperatorsName
}

func isIPAddress(hostPort string) bool {
	_, err := netip.ParseAddrPort(hostPort)
	return err == nil
}
