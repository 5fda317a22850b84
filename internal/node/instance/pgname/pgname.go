// Package pgname defines the names by which Postgres knows members, slots, tools and holdfast's roles.
package pgname

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// maxName limits cluster and node names, so that application_name fits in 63 bytes with a
// 16-digit incarnation.
const maxName = 22

var nameForm = regexp.MustCompile(`^[a-z][a-z0-9-]*$`)

// Check refuses names that would be ambiguous in application_name or a slot name, where
// hyphens become underscores.
func Check(clusterName string, node cluster.NodeID) error {
	for what, s := range map[string]string{"cluster": clusterName, "node": string(node)} {
		if !nameForm.MatchString(s) || len(s) > maxName {
			return fmt.Errorf("invalid %s name %q: start with a letter and use at most %d lowercase letters, digits and hyphens", what, s, maxName)
		}
	}
	return nil
}

// Underscored returns a name as it appears in application_name and in slot names.
func Underscored(s string) string { return strings.ReplaceAll(s, "-", "_") }

// Member returns the application_name of a member's stream.
func Member(clusterName string, m cluster.Member) string {
	return Underscored(clusterName) + "_" + Slot(m)
}

// ParseMember is the reverse of Member; ok is false for every other name.
func ParseMember(clusterName, name string) (m cluster.Member, ok bool) {
	rest, ok := strings.CutPrefix(name, Underscored(clusterName)+"_")
	if !ok {
		return cluster.Member{}, false
	}
	m, ok = splitIncarnation(rest)
	return m, ok && Member(clusterName, m) == name
}

// Tool returns the application_name for clones, rewinds and other connections that must
// never count as a member.
func Tool(purpose string, node cluster.NodeID) string {
	return "holdfast." + purpose + "." + string(node)
}

// Slot is cluster.SlotName in the letters that Postgres allows.
func Slot(m cluster.Member) string { return Underscored(cluster.SlotName(m)) }

// ParseSlot is the reverse of SlotName. Incarnations have exactly 53 bits, which tells members'
// slots from users' slots such as barman_1.
func ParseSlot(name string) (m cluster.Member, ok bool) {
	m, ok = splitIncarnation(name)
	return m, ok && m.Incarnation>>52 == 1
}

func splitIncarnation(name string) (m cluster.Member, ok bool) {
	prefix, number, _ := strings.CutLast(name, "_")
	if prefix == "" || number == "" {
		return cluster.Member{}, false
	}
	n, err := strconv.ParseUint(number, 10, 64)
	node := strings.ReplaceAll(prefix, "_", "-")
	if err != nil || n == 0 || !nameForm.MatchString(node) {
		return cluster.Member{}, false
	}
	m = cluster.Member{Node: cluster.NodeID(node), Incarnation: cluster.Incarnation(n)}
	return m, Slot(m) == name
}

// Nobody is a name that no member and no tool ever has.
const Nobody = "holdfast_nobody"

// SSN formats an SSN for synchronous_standby_names.
func SSN(clusterName string, s cluster.SSN) string {
	if s.K == 0 {
		return ""
	}
	if len(s.Names) == 0 {
		return fmt.Sprintf("ANY %d (%s)", s.K, Nobody)
	}
	names := make([]string, len(s.Names))
	for i, m := range s.Names {
		names[i] = `"` + Member(clusterName, m) + `"`
	}
	return fmt.Sprintf("ANY %d (%s)", s.K, strings.Join(names, ", "))
}
