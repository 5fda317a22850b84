package hba

import (
	"net"
	"slices"
	"strings"
)

// MayAdmit reports whether valid rules could admit any TCP client from an address. own are the
// server's addresses with their networks. A host name is taken to match, because that needs DNS.
func MayAdmit(rules []string, from net.IP, own []*net.IPNet) bool {
	for _, line := range rules {
		f, _ := ruleFields(line)
		if len(f) < 5 || f[0] == "local" {
			continue
		}
		rest, _, _ := ruleAddress(f[3:])
		matches, certain := matchAddress(f[3:len(f)-len(rest)], from, own)
		switch {
		case !matches:
		case strings.Trim(field(rest, 0), `"`) != "reject":
			return true
		case certain && f[0] == "host" && f[1] == "all" && f[2] == "all":
			return false
		}
	}
	return false
}

// matchAddress takes a rule's address, and its mask if that is a field of its own.
func matchAddress(f []string, from net.IP, own []*net.IPNet) (matches, certain bool) {
	address := strings.Trim(f[0], `"`)
	if _, network, err := net.ParseCIDR(address); err == nil {
		return network.Contains(from), true
	}
	switch {
	case len(f) == 2:
		mask := net.ParseIP(f[1])
		if mask.To4() != nil {
			mask = mask.To4()
		}
		return (&net.IPNet{IP: net.ParseIP(address), Mask: net.IPMask(mask)}).Contains(from), true
	case f[0] == "samehost":
		return slices.ContainsFunc(own, func(n *net.IPNet) bool { return n.IP.Equal(from) }), true
	case f[0] == "samenet":
		return slices.ContainsFunc(own, func(n *net.IPNet) bool { return n.Contains(from) }), true
	}
	return true, f[0] == "all"
}
