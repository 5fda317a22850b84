package hba

import (
	"net"
	"net/netip"
	"slices"
	"strings"
)

// WithoutComment returns a rule up to its comment.
func WithoutComment(line string) string {
	quoted := false
	for i, r := range line {
		if r == '"' {
			quoted = !quoted
		} else if r == '#' && !quoted {
			return strings.TrimRight(line[:i], " \t")
		}
	}
	return line
}

// WithoutOptions returns a rule up to its method.
func WithoutOptions(line string) string {
	f, _ := ruleFields(line)
	if i := slices.IndexFunc(f, func(s string) bool { return strings.Contains(s, "=") }); i >= 0 {
		f = f[:i]
	}
	return strings.Join(f, " ")
}

// splitAddress returns the fields before a rule's address, those of the address, and the rest. The
// address is empty for a local or an invalid rule.
func splitAddress(line string) (before, address, after []string) {
	f, _ := ruleFields(line)
	if len(f) < 5 || f[0] == "local" {
		return f, nil, nil
	}
	rest, _, bad := ruleAddress(f[3:])
	if bad != "" {
		return f, nil, nil
	}
	return f[:3], f[3 : len(f)-len(rest)], rest
}

// Network returns the addresses that a rule names by number, if it does.
func Network(line string) (netip.Prefix, bool) {
	_, address, _ := splitAddress(line)
	text := strings.Trim(field(address, 0), `"`)
	if len(address) < 2 {
		p, err := netip.ParsePrefix(text)
		return p.Masked(), err == nil
	}
	mask := net.ParseIP(address[1])
	if mask.To4() != nil {
		mask = mask.To4()
	}
	bits, _ := net.IPMask(mask).Size()
	a, err := netip.ParseAddr(text)
	return netip.PrefixFrom(a, bits).Masked(), err == nil
}

// WithAddress returns a rule that has a Network with another address, and without its comment.
func WithAddress(line, address string) string {
	before, _, after := splitAddress(line)
	return strings.Join(slices.Concat(before, []string{address}, after), " ")
}
