package description

import (
	"net/netip"
	"slices"

	"github.com/holdfast-db/holdfast/internal/postgres/hba"
)

// privateNetworks bound the network that is derived from a new host's address.
var privateNetworks = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("fc00::/7"),
}

// Relocate adapts client rules to new hosts. A rule for a network of the old hosts stays, because
// clients may still be there, and is followed by the same rule for the new hosts' network. Each
// added rule is a difference under key.
func Relocate(key string, rules, oldHosts, newHosts []string) (all []string, added []Difference) {
	for _, rule := range rules {
		all = append(all, rule)
		for _, address := range counterparts(rule, addressesOf(oldHosts), newHosts) {
			twin := hba.WithAddress(rule, address)
			if slices.Contains(all, twin) || slices.Contains(rules, twin) {
				continue
			}
			all = append(all, twin)
			added = append(added, Difference{key, "the rule " + quote(rule) + " names the old hosts' network, so " + quote(twin) + " follows it",
				"Remove the rule that your clients do not need"})
		}
	}
	return all, added
}

// counterparts returns the addresses that are to the new hosts what a rule's network is to the old ones.
func counterparts(rule string, old []netip.Addr, newHosts []string) (addresses []string) {
	network, ok := hba.Network(rule)
	if !ok || hba.TrustsTCP(rule) || !slices.ContainsFunc(old, network.Contains) {
		return nil
	}
	outside := func(a netip.Addr) bool { return !network.Contains(a) }
	if hba.Method(rule) == "reject" && slices.ContainsFunc(old, outside) { // it would reject more than it did
		return nil
	}
	known := addressesOf(newHosts)
	if len(known) == 0 && network.Bits() > 0 { // the hosts have names
		return []string{"samenet"}
	}
	for _, a := range known {
		if outside(a) && a.IsLoopback() == network.Addr().IsLoopback() {
			addresses = append(addresses, networkAround(a, network).String())
		}
	}
	return addresses
}

// networkAround returns a network of the size of like, within a's private network. A public address
// stays alone, because its neighbours belong to strangers.
func networkAround(a netip.Addr, like netip.Prefix) netip.Prefix {
	for _, private := range privateNetworks {
		if private.Contains(a) && a.Is4() == like.Addr().Is4() {
			return netip.PrefixFrom(a, max(like.Bits(), private.Bits())).Masked()
		}
	}
	return netip.PrefixFrom(a, a.BitLen())
}

// addressesOf skips host names.
func addressesOf(hosts []string) (all []netip.Addr) {
	for _, host := range hosts {
		if a, err := netip.ParseAddr(host); err == nil {
			all = append(all, a.Unmap().WithZone(""))
		}
	}
	return all
}

func quote(rule string) string { return "'" + rule + "'" }
