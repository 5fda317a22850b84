package clustergen

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/holdfast-db/holdfast/internal/config"
)

// MemorySettings sizes Postgres for a dedicated host with the given RAM, such as "16GB".
func MemorySettings(ram string) (map[string]string, error) {
	size, err := config.ParseBytes(ram)
	if err != nil {
		return nil, err
	}
	mb := size >> 20
	if mb < 256 || mb > 16<<20 {
		return nil, fmt.Errorf("%s is out of range: give the RAM of one host, from 256MB to 16TB", ram)
	}
	return map[string]string{
		"shared_buffers":       megabytes(mb / 4),
		"effective_cache_size": megabytes(mb * 3 / 4),
		"maintenance_work_mem": megabytes(min(mb/16, 2048)),
		"work_mem":             megabytes(min(max(mb/1024, 4), 256)), // per sort or hash, in each of 100 connections
	}, nil
}

func megabytes(n int64) string {
	if n%1024 == 0 {
		return fmt.Sprintf("%dGB", n/1024)
	}
	return fmt.Sprintf("%dMB", n)
}

// privateNetworks are those of RFC 1918, RFC 6598 and RFC 4193.
var privateNetworks = []string{"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"}

// DefaultHBA returns client rules for the members' networks. Only loopback may do without TLS.
// samenet alone matches no other host where interfaces have /32 addresses, as in many clouds.
func DefaultHBA(nodes []Node) []string {
	rules := []string{"host all all 127.0.0.0/8 scram-sha-256", "host all all ::1/128 scram-sha-256", "hostssl all all samenet scram-sha-256"}
	for _, n := range nodes {
		host, _, _ := net.SplitHostPort(n.Address)
		for _, network := range clientNetworks(host) {
			if rule := "hostssl all all " + network + " scram-sha-256"; !slices.Contains(rules, rule) {
				rules = append(rules, rule)
			}
		}
	}
	return rules
}

// clientNetworks returns the private network that contains host, or a public address alone.
// A name may resolve differently on the hosts, so it gets every private network.
func clientNetworks(host string) []string {
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return privateNetworks
	}
	if addr = addr.Unmap().WithZone(""); addr.IsLoopback() {
		return nil
	}
	for _, network := range privateNetworks {
		if netip.MustParsePrefix(network).Contains(addr) {
			return []string{network}
		}
	}
	return []string{netip.PrefixFrom(addr, addr.BitLen()).String()}
}
