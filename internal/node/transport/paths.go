package transport

// The requests that agents make of one another, as HTTP over the cluster's TLS. Package api and the
// services define more.
const (
	PathFounding   = "/founding" // what a node's disk holds, before a bootstrap or a recovery
	PathRead       = "/register/read"
	PathPropose    = "/register/propose"
	PathStatus     = "/status"
	PathAttend     = "/attend" // a switchover or restart is about to begin
	PathCommand    = "/command"
	PathCredential = "/credential" // a replication certificate
	PathRepair     = "/repair"     // see package repair
	PathFullCopy   = "/repair/full"
	PathLinkSet    = "/upgrade/files" // the files with which a standby links its data in a major upgrade
)

// Any certificate from the cluster's CA may use these two paths. All others need a member's.
const (
	PathMembers = "/members"
	PathJoin    = "/join"
)
