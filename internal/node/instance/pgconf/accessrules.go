package pgconf

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/instance/gateway"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/postgres/explain"
	"github.com/holdfast-db/holdfast/internal/postgres/hba"
	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
)

// AccessMode says who may connect.
type AccessMode uint8

const (
	AccessClosed   AccessMode = iota // the agent and replication
	AccessReadOnly                   // also clients, on a standby
	AccessOpen                       // also clients, on a primary
)

// String is part of the stored header of pg_hba.conf and must not change.
func (d AccessMode) String() string { return [...]string{"closed", "open for readers", "open"}[d] }

// AdmitsClients reports whether clients may be connected to a server in the given role.
func (d AccessMode) AdmitsClients(primary bool) bool {
	return d == AccessOpen && primary || d == AccessReadOnly && !primary
}

const identMap = "holdfast"

// HBAHeader returns the first line of pg_hba.conf. It is a stored format: a restarted or
// upgraded agent reads the access mode from it.
func HBAHeader(d AccessMode) string {
	return fmt.Sprintf("%s The door is %s.\n", WrittenHeader, d)
}

// HBAText renders pg_hba.conf. holdfast's rules come first, so no user rule can match its
// roles or replication. With alone set, replication is rejected too.
func HBAText(d AccessMode, user []string, alone bool) string {
	var b strings.Builder
	b.WriteString(HBAHeader(d))
	fmt.Fprintf(&b, "local all %s peer map=%s\n", pgname.RoleAgent, identMap)
	fmt.Fprintf(&b, "local all %s peer map=%s\n", pgname.RoleRescue, identMap)
	if d != AccessClosed {
		fmt.Fprintf(&b, "local all %s peer map=%s\n", unprivileged.Role, identMap)
		fmt.Fprintf(&b, "local all %s peer map=%s\n", explain.Role, identMap)
	}
	if !alone {
		fmt.Fprintf(&b, "hostssl replication %s all cert map=%s\n", pgname.RoleReplication, identMap)
		fmt.Fprintf(&b, "hostssl postgres %s all cert map=%s\n", pgname.RoleRewind, identMap)
		fmt.Fprintf(&b, "hostssl postgres %s all cert map=%s\n", pgname.RoleReplication, identMap) // slot synchronization
		b.WriteString(externalRules(d))
	}
	ours := strings.Join([]string{pgname.RoleAgent, pgname.RoleReplication, pgname.RoleRewind, pgname.RoleRescue, unprivileged.Role, explain.Role}, ",")
	for _, how := range []string{"local %s %s reject\n", "host %s %s all reject\n"} {
		fmt.Fprintf(&b, how, "replication", "all")
		fmt.Fprintf(&b, how, "all", ours)
	}
	if d == AccessClosed {
		b.WriteString("local all all reject\nhost all all all reject\n")
		return b.String()
	}
	for _, line := range user {
		b.WriteString(strings.TrimRight(line, "\n") + "\n")
	}
	return b.String()
}

// externalRules admit gateway.Role only for physical replication, and only with a certificate
// that an agent holds. It can therefore connect through the gateway and nowhere else.
func externalRules(d AccessMode) (rules string) {
	if d != AccessClosed {
		rules = "hostssl replication " + gateway.Role + " all scram-sha-256 clientcert=verify-ca\n" +
			"local all " + gateway.Role + " reject\nhost all " + gateway.Role + " all reject\n"
	}
	return rules
}

// AdmittedPeers returns the certificate names that may replicate, as pg_ident.conf lists them.
func (cf *Config) AdmittedPeers() []string {
	ids := cf.Members()
	if ids == nil {
		return []string{"/^" + pgname.PeerPrefix + "[a-z0-9-]+$"}
	}
	var names []string
	for node, id := range ids {
		names = append(names, pgname.PeerCert(node, id))
	}
	slices.Sort(names)
	return names
}

// TrustsLocalTCP reports whether a user's rule admits TCP clients of this host without a password.
func (cf *Config) TrustsLocalTCP() bool {
	return slices.ContainsFunc(cf.UserConfig().HBA, hba.TrustsTCP)
}

// Rejects reports whether the user's rules admit no client at all from an address.
func (cf *Config) Rejects(from net.IP) bool {
	rules := cf.UserConfig().HBA
	if cached := cf.networks.Load(); cached != nil && hba.MayAdmit(rules, from, *cached) {
		return false
	}
	addresses, err := net.InterfaceAddrs()
	var own []*net.IPNet
	for _, a := range addresses {
		if network, ok := a.(*net.IPNet); ok {
			own = append(own, network)
		}
	}
	cf.networks.Store(&own)
	return err == nil && !hba.MayAdmit(rules, from, own)
}

// CheckEditedHBA finds invalid rules that someone added to the generated pg_hba.conf files.
func CheckEditedHBA(en *pgenv.Env) error {
	generated := HBAText(AccessOpen, nil, false)
	for _, path := range []string{en.HBAPath(), filepath.Join(en.DataDir, "pg_hba.conf")} {
		text, _ := en.ReadAsPostgres(path)
		for n, line := range strings.Split(string(text), "\n") {
			if strings.Contains(generated, "\n"+line+"\n") || strings.Contains(line, "map="+identMap) || strings.HasSuffix(line, " reject") {
				continue // generated, and not allowed as a user's rule
			}
			if why, _ := hba.Check(line); why != "" {
				return fmt.Errorf("%s, line %d: %s. holdfast generates this file: put rules in postgres.hba and run `holdfast config reload`", path, n+1, why)
			}
		}
	}
	return nil
}
