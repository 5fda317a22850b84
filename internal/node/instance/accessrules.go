package instance

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/instance/gateway"
	"github.com/holdfast-db/holdfast/internal/node/instance/hba"
)

// accessMode says who may connect.
type accessMode uint8

const (
	accessClosed   accessMode = iota // the agent and replication
	accessReadOnly                   // also clients, on a standby
	accessOpen                       // also clients, on a primary
)

// String is part of the stored header of pg_hba.conf and must not change.
func (d accessMode) String() string { return [...]string{"closed", "open for readers", "open"}[d] }

// admitsClients reports whether clients may be connected to a server in the given role.
func (d accessMode) admitsClients(primary bool) bool {
	return d == accessOpen && primary || d == accessReadOnly && !primary
}

const identMap = "holdfast"

// hbaHeader returns the first line of pg_hba.conf. It is a stored format: a restarted or
// upgraded agent reads the access mode from it.
func hbaHeader(d accessMode) string {
	return fmt.Sprintf("# Written by holdfast: changes here are lost. The door is %s.\n", d)
}

// hbaText renders pg_hba.conf. holdfast's rules come first, so no user rule can match its
// roles or replication. With alone set, replication is rejected too.
func hbaText(d accessMode, user []string, alone bool) string {
	var b strings.Builder
	b.WriteString(hbaHeader(d))
	fmt.Fprintf(&b, "local all %s peer map=%s\n", roleAgent, identMap)
	fmt.Fprintf(&b, "local all %s peer map=%s\n", roleRescue, identMap)
	if !alone {
		fmt.Fprintf(&b, "hostssl replication %s all cert map=%s\n", roleReplication, identMap)
		fmt.Fprintf(&b, "hostssl postgres %s all cert map=%s\n", roleRewind, identMap)
		fmt.Fprintf(&b, "hostssl postgres %s all cert map=%s\n", roleReplication, identMap) // slot synchronization
		b.WriteString(externalRules(d))
	}
	ours := strings.Join([]string{roleAgent, roleReplication, roleRewind, roleRescue}, ",")
	for _, how := range []string{"local %s %s reject\n", "host %s %s all reject\n"} {
		fmt.Fprintf(&b, how, "replication", "all")
		fmt.Fprintf(&b, how, "all", ours)
	}
	if d == accessClosed {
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
func externalRules(d accessMode) (rules string) {
	if d != accessClosed {
		rules = "hostssl replication " + gateway.Role + " all scram-sha-256 clientcert=verify-ca\n" +
			"local all " + gateway.Role + " reject\nhost all " + gateway.Role + " all reject\n"
	}
	return rules
}

// admittedPeers returns the certificate names that may replicate, as pg_ident.conf lists them.
func (cf *pgConfig) admittedPeers() []string {
	ids := cf.memberIDs()
	if ids == nil {
		return []string{"/^" + peerPrefix + "[a-z0-9-]+$"}
	}
	var names []string
	for node, id := range ids {
		names = append(names, peerCertName(node, id))
	}
	slices.Sort(names)
	return names
}

// TrustsLocalTCP reports whether a user's rule admits TCP clients of this host without a password.
func (cf *pgConfig) TrustsLocalTCP() bool {
	return slices.ContainsFunc(cf.userConfig().HBA, hba.TrustsTCP)
}

// Rejects reports whether the user's rules admit no client at all from an address.
func (cf *pgConfig) Rejects(from net.IP) bool {
	rules := cf.userConfig().HBA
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

// checkEditedHBA finds invalid rules that someone added to the generated pg_hba.conf files.
func checkEditedHBA(en *env) error {
	generated := hbaText(accessOpen, nil, false)
	for _, path := range []string{en.hbaPath(), filepath.Join(en.cfg.DataDir, "pg_hba.conf")} {
		text, _ := en.readAsPostgres(path)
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
