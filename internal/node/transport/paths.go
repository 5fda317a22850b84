package transport

// Requests that agents make of one another, as HTTP over the cluster's TLS.
const (
	PathFounding   = "/founding"
	PathRead       = "/register/read"
	PathPropose    = "/register/propose"
	PathStatus     = "/status"
	PathAttend     = "/attend"
	PathCommand    = "/command"
	PathCredential = "/credential"
)

// Any certificate from the cluster's CA may use these two paths. All others need a member's.
const (
	PathMembers = "/members"
	PathJoin    = "/join"
)

// Requests between agents that concern the repair of a data directory.
const (
	PathRepair   = "/repair" // see package repair
	PathFullCopy = "/repair/full"
)

const PathLinkSet = "/upgrade/files"
