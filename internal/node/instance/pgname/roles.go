package pgname

import (
	"github.com/holdfast-db/holdfast/internal/cluster"
)

// The roles that holdfast creates in every cluster.
const (
	RoleAgent       = "holdfast"             // superuser, over the local socket only
	RoleReplication = "holdfast_replication" // streams, by certificate only
	RoleRewind      = "holdfast_rewind"      // reads files for pg_rewind, by certificate only
)

// RoleRescue is a second superuser, for when users have locked or dropped RoleAgent.
const RoleRescue = "holdfast_rescue"

// AgentApplication is the application_name of the agent's local sessions.
const AgentApplication = "holdfast"

// InspectApplication names sessions that visit each database. The maintainer would end the agent's own there.
const InspectApplication = "holdfast.inspect"

// PeerPrefix starts the common name of every peer certificate.
const PeerPrefix = "holdfast-peer-"

// PeerCert returns the common name of a member's replication certificates. It includes
// the member ID, so the certificates of an earlier member of that name do not match.
func PeerCert(node cluster.NodeID, id string) string {
	if id == "" {
		return PeerPrefix + string(node)
	}
	return PeerPrefix + string(node) + "." + id
}
