package api

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// PathTunnel upgrades a request to a connection with a service of a member, on the admin socket and between agents.
const PathTunnel = "/tunnel/{node}/{service}"

// A Service is the far end of a tunnel.
type Service string

// The services.
const (
	ServicePostgres Service = "postgres" // the member's Unix socket
	ServiceUndo     Service = "undo"     // a new worker; see package undojob
)

// TunnelPath fills PathTunnel in.
func TunnelPath(node cluster.NodeID, service Service) string {
	return "/tunnel/" + string(node) + "/" + string(service)
}

// Undone is a committed undo, or a restore of one database. Text has no values of rows.
type Undone struct {
	At   time.Time `json:"at"`
	Text string    `json:"text"`
}
