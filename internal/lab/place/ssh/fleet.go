// Package ssh is the place whose hosts are servers reached with OpenSSH. Places
// that create their servers build on it by filling in a Fleet. See DESIGN.md.
package ssh

import (
	"context"
	"net"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// Fleet is the servers of one run. It and its callbacks stay in the user's process.
type Fleet struct {
	// Servers are given to a deployment's hosts in order.
	Servers []*Server
	Client  ClientMode
	Facts   place.Facts
	Binary  string // a Linux build of holdfast on this machine
	Install bool   // install missing packages with apt-get
	// PostgresMajor selects a major version; 0 is the newest that every server has.
	PostgresMajor int
	// Volumes makes the volumes of kind Network. DRBD is built in.
	Volumes       map[place.VolumeKind]NewVolume
	AgentPort     int               // DefaultAgentPort if 0
	TimeoutFactor float64           // multiplies deadlines; 0 means 1
	Progress      func(text string) // may be nil

	abandonAfter time.Duration // defaultAbandonAfter if 0
}

// ClientMode says which server is place.ClientHost.
type ClientMode int

// The client modes.
const (
	DedicatedClient ClientMode = iota // the last server, which runs nothing else
	SharedClient                      // the last server, beside another host; no faults are possible
	NoClient                          // the caller has its own, and does not use the site as a place.Remote
)

// Can returns what a fleet of disposable servers offers. Volumes add place.CanAttach.
func Can() []place.Capability {
	return []place.Capability{
		place.CanRun, place.CanLimitMemory,
		place.CanFault, place.CanPower, place.CanPartition, place.CanFreeze, place.CanWipe,
	}
}

// DefaultAgentPort is the TCP port on which agents listen, at Server.Addr.
const DefaultAgentPort = 7439

// Server is one machine.
type Server struct {
	Name string // for messages and run.json
	SSH  remote.Host
	// Addr is the IP address at which the other servers reach it. If empty, it is the
	// address at which it received the ssh connection.
	Addr string
	// Disks maps disk names to directories. Each is empty, or missing from a parent that exists.
	Disks map[string]string
	// Power cuts the power. Without it and Sysrq, a cut is a silent partition and a kill.
	Power Power
	// Sysrq resets the kernel without flushing. It takes precedence over Power.
	Sysrq bool

	// The rest is optional.

	// DRBDDevice is an empty block device for DRBD, in place of a file on the disk.
	DRBDDevice string
	// Booted runs after each power-on, once ssh answers, for example to mount disks.
	Booted func(ctx context.Context) error
	// Binary is the path of a copy of Fleet.Binary on the server, which saves the upload.
	Binary string
	// Dial connects the user's process to a TCP address of the server, in place of a tunnel through ssh.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Power switches one server. Off must cut the power without a shutdown. Either
// may return early: the lab waits until the server is silent, or answers ssh.
type Power interface {
	Off(ctx context.Context) error
	On(ctx context.Context) error
}

// NewVolume makes a deployment's volume on the named disk, for running servers.
// The lab then mounts it on the first of them. On error it leaves nothing behind.
type NewVolume func(ctx context.Context, disk string, servers []*Server) (Volume, error)

// Volume is a file system that moves between servers.
type Volume interface {
	// Mount attaches and mounts the volume on a running server, and returns the mount
	// point. It is called again after each boot of the server that has the volume.
	Mount(ctx context.Context, s *Server) (dir string, err error)
	// Detach takes the volume from a server whose power is cut.
	Detach(ctx context.Context, s *Server) error
	// Booted is called after any of the volume's servers has been powered on, with
	// partitions in force again and before Mount.
	Booted(ctx context.Context, s *Server) error
	// Close undoes NewVolume. Its servers are on, unless they failed to boot, and no program uses it.
	Close(ctx context.Context) error
}
