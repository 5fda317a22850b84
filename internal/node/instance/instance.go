// Package instance manages the Postgres of one node. It carries out the effects of the
// decision core and reports observations; it makes no cluster decisions. DESIGN.md explains
// the parts and their ordering guarantees.
package instance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/access"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/checker"
	"github.com/holdfast-db/holdfast/internal/node/instance/conversion"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/fileops"
	"github.com/holdfast-db/holdfast/internal/node/instance/hostload"
	"github.com/holdfast-db/holdfast/internal/node/instance/lifecycle"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/maintainer"
	"github.com/holdfast-db/holdfast/internal/node/instance/monitor"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/probe"
	"github.com/holdfast-db/holdfast/internal/node/instance/rebuild"
	"github.com/holdfast-db/holdfast/internal/node/instance/reconfig"
	"github.com/holdfast-db/holdfast/internal/node/instance/replslot"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/node/instance/standby"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/syncrep"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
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
	// Patience is added to the timeouts of replication connections.
	Patience time.Duration
	pgconf.Own
	// Peer is where another node's Postgres listens.
	Peer func(cluster.NodeID) (peer.Endpoint, bool) `json:"-"`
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
	// LogLine receives each new line of the server log, and must not block. It may be nil.
	LogLine func(string) `json:"-"`
	// Zeroed is told of a zeroed block that keeps the agent from logging in. It may be nil.
	Zeroed func(file string, block uint32) `json:"-"`
	// Alarms receives the alarms that the parts raise. It may be nil.
	Alarms *alarm.Board `json:"-"`
}

func (c Config) environment() pgenv.Config {
	return pgenv.Config{Cluster: c.Cluster, Self: c.Self, BinDir: c.BinDir, DataDir: c.DataDir, StateDir: c.StateDir, RunDir: c.RunDir,
		ClusterMajor: c.Major, Address: c.Address, Port: c.Port, OSUser: c.OSUser, Reader: c.Reader, Patience: c.Patience, Exe: c.Exe,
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

// Instance is one node's Postgres. It routes effects to the parts that own the state. Methods
// are safe for concurrent use, but Begin must be called from one goroutine.
type Instance struct {
	env    *pgenv.Env
	cfg    Config
	order  *worker.EventOrder
	cancel context.CancelCauseFunc
	work   *worker.Queue

	certs      *certs.CA
	config     *pgconf.Config
	observed   *observed.State
	serverLog  *postmaster.Log
	walFiles   *localwal.Files
	peers      *peer.Client
	upstream   *peer.Upstream
	data       *datadir.Directory
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions
	access     *access.Access
	walCache   *localwal.Cache
	syncRep    *syncrep.Manager
	settings   *reconfig.Manager
	audit      *syncrep.CommitAudit
	slots      *replslot.Manager
	lifecycle  *lifecycle.Lifecycle
	catchUp    *catchup.Manager
	follower   *standby.Follower
	promoter   *standby.Promoter
	rebuilder  *rebuild.Rebuilder
	checker    *checker.Checker
	monitor    *monitor.Monitor
	prober     *probe.Prober
	hostLoad   *hostload.Watch
	staging    *staging.Area
	throttle   *syncrep.Throttle
	databases  *databases.Databases
	upgrader   *conversion.Upgrader
	maintainer *maintainer.Maintainer
	promotions *monitor.PromotionWatch
}

// New loads the stored state and takes over a Postgres that an earlier agent left running. It
// changes the data directory only to finish an interrupted bootstrap or clone.
func New(cfg Config) (*Instance, error) {
	if err := pgname.Check(cfg.Cluster, cfg.Self); err != nil {
		return nil, err
	}
	for what, path := range map[string]string{"data_dir": cfg.DataDir, "state_dir": cfg.StateDir, "run_dir": cfg.RunDir, "bin_dir": cfg.BinDir} {
		if !filepath.IsAbs(path) {
			return nil, fmt.Errorf("%s is %q: use an absolute path", what, path)
		}
	}
	if n := len(postmaster.SocketPath(cfg.RunDir, cfg.Port)); n > 107 {
		return nil, fmt.Errorf("run_dir %s: the socket path would be %d bytes and the limit is 107: use a shorter directory", cfg.RunDir, n)
	}
	cfg.DataDir = fileops.ResolveSymlinks(cfg.DataDir) // as /proc names it
	u, err := pgenv.LookupUser(cfg.OSUser)
	if err != nil {
		return nil, err
	}
	i := assemble(cfg, u)
	if err := i.load(); err != nil {
		i.cancel(err)
		return nil, err
	}
	i.promotions.Load()
	if err := i.recover(); err != nil {
		i.cancel(err)
		return nil, err
	}
	i.env.Background.Go(i.work.Run)
	i.postmaster.Discover()
	if i.postmaster.Current() == nil { // the server may have exited while no agent was running
		i.access.WriteClosed()
		_ = os.Remove(i.env.ListenConfPath())
	}
	if i.postmaster.Current() != nil && i.config.KeepsWAL() { // the previous agent died just before stopping the server
		if err := i.config.EditPermit(func(p *pgconf.Permit) { p.KeepWAL = false }); err != nil {
			i.env.Log.Warn("cannot reset wal_keep_size", "error", err)
		}
		i.postmaster.Reload()
	}
	return i, nil
}

// assemble wires the parts together without I/O or goroutines.
func assemble(cfg Config, user pgenv.User) *Instance {
	ctx, cancel := context.WithCancelCause(context.Background())
	en := pgenv.New(ctx, cfg.environment(), user, cfg.Log)
	i := &Instance{cfg: cfg, env: en, cancel: cancel, work: worker.NewQueue(ctx, &en.Background), order: &worker.EventOrder{}, observed: &observed.State{}}

	i.certs = &certs.CA{Env: en}
	i.config = pgconf.New(en, cfg.Own)
	i.serverLog = &postmaster.Log{Env: en}
	i.postmaster = postmaster.New(en, i.config)
	i.access = access.New(en, i.config, i.postmaster)
	i.postmaster.OnExit = i.access.WriteClosed
	i.sessions = session.New(en, i.postmaster, []string{monitor.PollSQL, localwal.StandbySQL, syncrep.SendersSQL, syncrep.EpochRowSQL, syncrep.FlushedSQL})
	i.peers = &peer.Client{Env: en, EndpointOf: cfg.Peer, CredentialFrom: cfg.Credential}
	i.upstream = &peer.Upstream{Env: en}
	i.data = datadir.New(en, i.config)
	i.walFiles = &localwal.Files{Env: en}
	i.walCache = localwal.NewCache(en, i.observed, i.postmaster)
	i.staging = staging.New(en, i.config, i.data, i.walCache)

	failures := lifecycle.NewStartFailures(en, i.serverLog)
	i.lifecycle = lifecycle.New(en, failures, i.certs, i.config, i.serverLog, i.walFiles, i.upstream, i.data, i.postmaster,
		i.sessions, i.access, i.walCache)
	i.syncRep = syncrep.New(en, i.config, i.observed, i.postmaster, i.sessions, i.work)
	i.audit = syncrep.NewCommitAudit(en, i.postmaster, i.sessions)
	i.throttle = syncrep.NewThrottle(en, i.config, i.observed, i.postmaster, i.sessions)
	i.slots = replslot.New(en, i.config, i.postmaster, i.sessions)
	i.catchUp = catchup.New(en, i.observed, i.walFiles, i.peers, i.upstream, i.postmaster, i.walCache, cfg.ArchivedWAL)
	i.follower = standby.NewFollower(en, i.config, i.observed, i.walFiles, i.peers, i.upstream, i.data, i.postmaster, i.sessions,
		i.access, i.walCache, i.lifecycle, i.catchUp)
	i.promoter = standby.NewPromoter(en, i.data, i.serverLog, i.walFiles, i.postmaster, i.sessions, i.walCache, i.lifecycle)
	i.rebuilder = rebuild.New(en, i.config, i.walFiles, i.peers, i.upstream, i.data, i.postmaster, i.walCache, i.sessions,
		i.catchUp, i.staging, cfg.rebuildAgent())

	i.databases = databases.New(en, i.sessions)
	i.settings = reconfig.New(en, i.config, i.certs, i.data, i.postmaster, i.sessions, i.access, i.work)
	i.upgrader = conversion.New(en, i.config, i.postmaster, i.sessions, i.walCache, i.staging, i.databases, i.work)

	i.maintainer = maintainer.New(en, i.config, i.observed, i.postmaster, i.sessions, replslot.NewKeeper(en, i.config, i.postmaster, i.certs, i.peers))
	i.checker = checker.New(en, i.config, i.observed, i.data, i.postmaster, i.sessions, failures, i.work, i.rebuilder.CheckReplacedPages)
	i.promotions = monitor.NewPromotionWatch(en, i.data)
	i.monitor = monitor.New(en, i.promotions, i.checker, i.observed, i.walFiles, i.upstream, i.data, i.postmaster, i.sessions,
		i.access, i.walCache, i.syncRep, i.audit, i.slots, i.catchUp, standby.NewConflictResolver(en, i.config, i.postmaster), i.order,
		cfg.LogLine, cfg.Zeroed)
	i.hostLoad = hostload.New(en, i.postmaster)
	i.prober = probe.New(en, i.observed, i.postmaster, i.sessions, i.hostLoad)
	return i
}

// load reads what earlier agent processes left in the state and runtime directories.
func (i *Instance) load() error {
	var err error
	if i.env.Major, i.env.Minor, err = i.env.Version(i.env.Lifetime); err != nil {
		return err
	}
	if err := os.MkdirAll(i.cfg.StateDir, 0o700); err != nil {
		return err
	}
	if err := i.env.MakeDir(i.cfg.RunDir, 0o755); err != nil {
		return err
	}
	if err := i.certs.Load(); err != nil {
		return err
	}
	if err := i.data.Load(); err != nil {
		return err
	}
	if err := i.config.LoadPermit(); err != nil {
		return err
	}
	i.config.Shared.Load(i.env)
	i.access.Load()
	return nil
}

// recover finishes or discards what a crash has interrupted on the data directory.
func (i *Instance) recover() error {
	if err := i.data.DiscardUnfinished(); err != nil {
		return err
	}
	return i.staging.Recover(i.cfg.Elected)
}

// closeTimeout bounds how long Close waits for operations on a hung disk.
const closeTimeout = 5 * time.Second

// Close cancels running operations. Postgres keeps running.
func (i *Instance) Close() error {
	i.cancel(worker.ErrClosed)
	defer i.sessions.Spare.Drop()
	ended := make(chan struct{})
	go func() { i.env.Background.Wait(); close(ended) }()
	select {
	case <-ended:
		return nil
	case <-time.After(closeTimeout):
		return errors.New("an operation on the data directory timed out: the disk may be hung")
	}
}

// Attend makes Watch poll at its fastest rate for a moment, because a change is expected.
func (i *Instance) Attend() { i.env.PollFast() }

// Watch reports observations until ctx ends: a PostgresSeen right after a change and otherwise
// every 100 ms (200 ms on a primary), and a Probed every 500 ms.
func (i *Instance) Watch(ctx context.Context, tell func(cluster.Event)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(i.env.Lifetime, cancel)
	defer stop()
	var wg sync.WaitGroup
	wg.Go(func() { i.prober.Run(ctx, tell) })
	wg.Go(func() { i.maintainer.Run(ctx) })
	wg.Go(func() { i.throttle.Run(ctx) })
	go i.serverLog.RotateLoop(ctx, i.postmaster.CountOOMKills) // not waited for: its disk may hang
	go i.settings.WatchSettings(ctx)
	go i.checker.Run(ctx) // likewise
	go i.staging.CleanUp()
	i.monitor.Run(ctx, tell)
	wg.Wait()
}

// Incarnation identifies the data directory that the agent last created, or is 0.
func (i *Instance) Incarnation() cluster.Incarnation {
	return i.data.CurrentIncarnation()
}

// Create initializes the data directory, which must be missing or empty. A failure leaves it
// empty.
func (i *Instance) Create(ctx context.Context) (cluster.Incarnation, error) {
	return i.data.Bootstrap(ctx)
}

// Adopt takes over an existing, stopped data directory and keeps its unmanaged settings.
func (i *Instance) Adopt(ctx context.Context) (cluster.Incarnation, error) {
	return i.data.Adopt(ctx)
}

// Issue returns a credential that lets node replicate from this Postgres only.
func (i *Instance) Issue(node cluster.NodeID) (certs.Credential, error) {
	return i.certs.IssueClient(node)
}

// Checkpoint runs a checkpoint, which shortens a shutdown that follows.
func (i *Instance) Checkpoint(ctx context.Context) error {
	return i.lifecycle.Checkpoint(ctx)
}

// SetChain records the cluster's timeline history from a linearizable read. No WAL is restored
// between a reboot and the first call.
func (i *Instance) SetChain(chain []cluster.Branch) error {
	return i.walFiles.SetChain(chain)
}

// Copying returns the progress of the running clone, or nil.
func (i *Instance) Copying() *rebuild.Copy {
	return i.rebuilder.CloneProgress()
}

// Lowered lists the roles, databases and subscriptions on this primary whose
// synchronous_commit lets a failover lose commits.
func (i *Instance) Lowered() []string {
	return i.audit.Findings()
}

// Foresee verifies a standby's WAL in the background when an election is likely. That is the
// slowest step of its election report.
func (i *Instance) Foresee() {
	i.walCache.VerifyAhead()
}
