package node

// Requests that agents make of one another, as HTTP over the cluster's TLS.
const (
	pathFounding   = "/founding"
	pathRead       = "/register/read"
	pathPropose    = "/register/propose"
	pathStatus     = "/status"
	pathAttend     = "/attend"
	pathCommand    = "/command"
	pathCredential = "/credential"
)

// Any certificate from the cluster's CA may use these two paths. All others need a member's.
const (
	pathMembers = "/members"
	pathJoin    = "/join"
)

// Requests between agents that concern the repair of a data directory.
const (
	pathRepair   = "/repair" // see package repair
	pathFullCopy = "/repair/full"
)

const pathLinkSet = "/upgrade/files"
