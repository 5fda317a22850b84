package instance

import (
	"github.com/holdfast-db/holdfast/internal/cluster"
)

// The roles that holdfast creates in every cluster.
const (
	roleAgent       = "holdfast"             // superuser, over the local socket only
	roleReplication = "holdfast_replication" // streams, by certificate only
	roleRewind      = "holdfast_rewind"      // reads files for pg_rewind, by certificate only
)

// roleRescue is a second superuser, for when users have locked or dropped roleAgent.
const roleRescue = "holdfast_rescue"

// agentApplication is the application_name of the agent's local sessions.
const agentApplication = "holdfast"

// inspectApplication names sessions that visit each database. The maintainer would end the agent's own there.
const inspectApplication = "holdfast.inspect"

// peerPrefix starts the common name of every peer certificate.
const peerPrefix = "holdfast-peer-"

// peerCertName returns the common name of a member's replication certificates. It includes
// the member ID, so the certificates of an earlier member of that name do not match.
func peerCertName(node cluster.NodeID, id string) string {
	if id == "" {
		return peerPrefix + string(node)
	}
	return peerPrefix + string(node) + "." + id
}
