package instance

import (
	"context"
	"io"
	"log/slog"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/rebuild"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
)

// Config is fixed for the lifetime of the agent. Own is only the initial value; see Renew.
type Config struct {
	Cluster string
	Self    cluster.NodeID
	BinDir  string // PostgreSQL binaries
	DataDir string
	// Major is the cluster's version after a major upgrade, or 0. A data directory of another one
	// counts as missing. Elected is the primary's directory at that change.
	Major   int
	Elected cluster.Incarnation
	// Sound is this node's directory at that change, if it had no known damage. LinkSet may be nil.
	Sound   cluster.Incarnation
	LinkSet rebuild.LinkSetFunc `json:"-"`
	// StateDir holds the replication CA, the incarnation, the server log and saved WAL.
	StateDir string
	// RunDir is on tmpfs and holds what must not survive a reboot. It also holds
	// sockets, so the path must be short.
	RunDir  string
	Address string // Postgres listens here, and on a socket in RunDir
	Port    int
	// OSUser runs Postgres when the agent is root. Otherwise empty, or the agent's own user.
	OSUser string
	Reader bool // a read replica: never promoted automatically, so queries may delay replay
	InPod  bool // a full disk makes the kubelet evict this member
	// Patience is added to the timeouts of replication connections.
	Patience time.Duration
	pgconf.Own
	// Peer is where another node's Postgres listens.
	Peer func(cluster.NodeID) (peer.Endpoint, bool) `json:"-"`
	// Generations is pki.LiveIdentity.Generations. It is nil in a process that never starts Postgres.
	Generations func() (pki.Generation, []pki.Generation) `json:"-"`
	// MemberIDs returns the members that may replicate, with their IDs. Nil admits every initial member.
	MemberIDs func() map[cluster.NodeID]string `json:"-"`
	// Credential requests a replication credential from another node's agent.
	Credential func(ctx context.Context, of cluster.NodeID) (certs.Credential, error) `json:"-"`
	// Copies tells a rebuild about the other members' data. Without it, no data directory is given up early.
	Copies func() change.Copies `json:"-"`
	// CheckSource checks a member's pages before an automatic rebuild copies it, and fails if it is no
	// usable source. It may be nil.
	CheckSource func(ctx context.Context, source cluster.NodeID) error `json:"-"`
	// Suspect asks a member to check its pages soon. It may be nil, and does not block.
	Suspect func(cluster.NodeID) `json:"-"`
	// Repair calls ServeRepair on another node; see repair.Exchange. If it is nil, clones copy everything.
	Repair func(ctx context.Context, of cluster.NodeID, request io.Reader) (io.ReadCloser, error) `json:"-"`
	// Images may be nil. No data directory is then set aside for its commits.
	Images rebuild.Images `json:"-"`
	// Remade receives the outcome of a rewind or clone before the core does, unless it was cancelled.
	Remade func(ctx context.Context, id uint64, took time.Duration, err error) `json:"-"`
	Exe    string                                                              // this program, for restore_command
	Log    *slog.Logger                                                        `json:"-"`
	// Seed provides a new member's data without loading the primary. It may be nil.
	Seed rebuild.SeedFunc `json:"-"`
	// ArchivedWAL provides WAL that the primary has removed. It may be nil.
	ArchivedWAL catchup.ArchivedWALFunc `json:"-"`
	// PlanReplay lists the archive for a forced failover or a recovery. It may be nil.
	PlanReplay catchup.PlanReplayFunc `json:"-"`
	// LogLine receives each new line of the server log, and must not block. It may be nil.
	LogLine func(string) `json:"-"`
	// Zeroed is told of a zeroed block that keeps the agent from logging in. It may be nil.
	Zeroed func(file string, block uint32) `json:"-"`
	// Alarms receives the alarms that the parts raise. It may be nil.
	Alarms *alarm.Board `json:"-"`
}

func (c Config) environment() pgenv.Config {
	return pgenv.Config{Cluster: c.Cluster, Self: c.Self, BinDir: c.BinDir, DataDir: c.DataDir, StateDir: c.StateDir, RunDir: c.RunDir,
		ClusterMajor: c.Major, Address: c.Address, Port: c.Port, OSUser: c.OSUser, Reader: c.Reader, InPod: c.InPod, Patience: c.Patience, Exe: c.Exe,
		MemberIDs: c.MemberIDs, Alarms: c.Alarms}
}

func (c Config) rebuildAgent() rebuild.Agent {
	return rebuild.Agent{Sound: c.Sound, Copies: c.Copies, CheckSource: c.CheckSource, Suspect: c.Suspect, Repair: c.Repair,
		LinkSet: c.LinkSet, Seed: c.Seed, ArchivedWAL: c.ArchivedWAL, Images: c.Images}
}

// CheckHost checks the server version, settings, pg_hba rules, port, data directory and disk space.
func CheckHost(ctx context.Context, cfg Config) []startcheck.Refusal {
	return startcheck.Host(ctx, cfg.environment(), cfg.Own)
}

// CheckDirectory refuses a data directory that this node did not create, unless mayAdopt allows it.
func CheckDirectory(ctx context.Context, cfg Config, mayAdopt bool) error {
	return startcheck.Directory(ctx, cfg.environment(), cfg.Own, mayAdopt)
}

// CheckFiles says why Postgres would not start or a copy of its data directory would fail.
func CheckFiles(ctx context.Context, cfg Config) error {
	return startcheck.NextStart(ctx, cfg.environment(), cfg.Own)
}
