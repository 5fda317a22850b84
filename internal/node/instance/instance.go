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
	"github.com/holdfast-db/holdfast/internal/node/alarm"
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
	LinkSet LinkSetFunc `json:"-"`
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
	Own
	// Peer is where another node's Postgres listens.
	Peer func(cluster.NodeID) (Endpoint, bool) `json:"-"`
	// MemberIDs returns the members that may replicate, with their IDs. Nil admits every initial member.
	MemberIDs func() map[cluster.NodeID]string `json:"-"`
	// Credential requests a replication credential from another node's agent.
	Credential func(ctx context.Context, of cluster.NodeID) (Credential, error) `json:"-"`
	// Spare reports whether the data directory may be removed before its clone is complete:
	// another standby has all acknowledged commits, or an operator agreed. Nil means no.
	Spare func() bool `json:"-"`
	// Redundant reports whether another standby has all acknowledged commits, so that the data
	// directory may be repaired in place. Nil means no.
	Redundant func() bool `json:"-"`
	// Suspect asks a member to check its pages soon. It may be nil, and does not block.
	Suspect func(cluster.NodeID) `json:"-"`
	// Repair calls ServeRepair on another node; see repair.Exchange. If it is nil, clones copy everything.
	Repair func(ctx context.Context, of cluster.NodeID, request io.Reader) (io.ReadCloser, error) `json:"-"`
	// Images may be nil. No data directory is then set aside for its commits.
	Images Images `json:"-"`
	// Remade receives the outcome of a rewind or clone before the core does, unless it was cancelled.
	Remade func(ctx context.Context, id uint64, took time.Duration, err error) `json:"-"`
	Exe    string                                                              // this program, for restore_command
	Log    *slog.Logger                                                        `json:"-"`
	// Seed provides a new member's data without loading the primary. It may be nil.
	Seed SeedFunc `json:"-"`
	// ArchivedWAL provides WAL that the primary has removed. It may be nil.
	ArchivedWAL ArchivedWALFunc `json:"-"`
	// LogLine receives each new line of the server log, and must not block. It may be nil.
	LogLine func(string) `json:"-"`
	// Zeroed is told of a zeroed block that keeps the agent from logging in. It may be nil.
	Zeroed func(file string, block uint32) `json:"-"`
	// Alarms receives the alarms that the parts raise. It may be nil.
	Alarms *alarm.Board `json:"-"`
}

func (c Config) environment() envConfig {
	return envConfig{Cluster: c.Cluster, Self: c.Self, BinDir: c.BinDir, DataDir: c.DataDir, StateDir: c.StateDir, RunDir: c.RunDir,
		ClusterMajor: c.Major, Address: c.Address, Port: c.Port, OSUser: c.OSUser, Reader: c.Reader, Patience: c.Patience, Exe: c.Exe,
		MemberIDs: c.MemberIDs, Alarms: c.Alarms}
}

func (c Config) rebuildAgent() rebuildAgent {
	return rebuildAgent{Sound: c.Sound, Spare: c.Spare, Redundant: c.Redundant, Suspect: c.Suspect, Repair: c.Repair,
		LinkSet: c.LinkSet, Seed: c.Seed, ArchivedWAL: c.ArchivedWAL, Images: c.Images}
}

// CheckHost checks the server version, settings, pg_hba rules, port, data directory and disk space.
func CheckHost(ctx context.Context, cfg Config) []Refusal {
	return checkHost(ctx, cfg.environment(), cfg.Own)
}

// CheckDirectory refuses a data directory that this node did not create, unless mayAdopt allows it.
func CheckDirectory(ctx context.Context, cfg Config, mayAdopt bool) error {
	return checkDirectory(ctx, cfg.environment(), cfg.Own, mayAdopt)
}

// CheckFiles says why Postgres would not start or a copy of its data directory would fail.
func CheckFiles(ctx context.Context, cfg Config) error {
	return checkNextStart(ctx, cfg.environment(), cfg.Own)
}

// Instance is one node's Postgres. It routes effects to the parts that own the state. Methods
// are safe for concurrent use, but Begin must be called from one goroutine.
type Instance struct {
	*env
	cfg    Config
	order  *eventOrder
	cancel context.CancelCauseFunc
	work   *worker

	certs      *replicationCA
	config     *pgConfig
	observed   *observations
	serverLog  *serverLog
	walFiles   *walFiles
	peers      *peerClient
	upstream   *upstreamState
	data       *dataDirectory
	postmaster *postmaster
	sessions   *sessions
	access     *clientAccess
	walCache   *walCache
	syncRep    *syncReplication
	settings   *settingsReporter
	audit      *commitAudit
	slots      *slotManager
	lifecycle  *lifecycle
	catchUp    *catchUp
	follower   *follower
	promoter   *promoter
	rebuilder  *rebuilder
	checker    *checker
	monitor    *monitor
	prober     *prober
	hostLoad   *loadWatch
	staging    *stagingArea
	throttle   *throttle
	databases  *databases
	upgrader   *upgrader
	maintainer *maintainer
	promotions *promotionWatch
}

// New loads the stored state and takes over a Postgres that an earlier agent left running. It
// changes the data directory only to finish an interrupted bootstrap or clone.
func New(cfg Config) (*Instance, error) {
	if err := checkNames(cfg.Cluster, cfg.Self); err != nil {
		return nil, err
	}
	for what, path := range map[string]string{"data_dir": cfg.DataDir, "state_dir": cfg.StateDir, "run_dir": cfg.RunDir, "bin_dir": cfg.BinDir} {
		if !filepath.IsAbs(path) {
			return nil, fmt.Errorf("%s is %q: use an absolute path", what, path)
		}
	}
	if n := len(socketPath(cfg.RunDir, cfg.Port)); n > 107 {
		return nil, fmt.Errorf("run_dir %s: the socket path would be %d bytes and the limit is 107: use a shorter directory", cfg.RunDir, n)
	}
	cfg.DataDir = resolveSymlinks(cfg.DataDir) // as /proc names it
	u, err := lookupUser(cfg.OSUser)
	if err != nil {
		return nil, err
	}
	i := assemble(cfg, u)
	if err := i.load(); err != nil {
		i.cancel(err)
		return nil, err
	}
	i.promotions.load()
	installConversion := func() error { return i.staging.installConversion(cfg.Elected) }
	for _, step := range []func() error{i.staging.releaseOldDirectory, installConversion, i.data.discardUnfinished, i.staging.finishInstall} {
		if err := step(); err != nil {
			i.cancel(err)
			return nil, err
		}
	}
	i.wg.Go(i.work.run)
	i.postmaster.discover()
	if i.postmaster.current() == nil { // the server may have exited while no agent was running
		i.access.writeClosed()
		_ = os.Remove(i.listenConfPath())
	}
	if i.postmaster.current() != nil && i.config.keepsWAL() { // the previous agent died just before stopping the server
		if err := i.config.editPermit(func(p *permit) { p.KeepWAL = false }); err != nil {
			i.log.Warn("cannot reset wal_keep_size", "error", err)
		}
		i.postmaster.reload()
	}
	return i, nil
}

// assemble wires the parts together without I/O or goroutines.
func assemble(cfg Config, user osUser) *Instance {
	ctx, cancel := context.WithCancelCause(context.Background())
	en := newEnv(ctx, cfg.environment(), user, cfg.Log)
	i := &Instance{cfg: cfg, env: en, cancel: cancel, work: newWorker(ctx, &en.wg), order: &eventOrder{}, observed: &observations{}}

	i.certs = &replicationCA{env: en}
	i.config = newPGConfig(en, cfg.Own)
	i.serverLog = &serverLog{env: en}
	i.postmaster = newPostmaster(en, i.config)
	i.access = newClientAccess(en, i.config, i.postmaster)
	i.postmaster.onExit = i.access.writeClosed
	i.sessions = newSessions(en, i.postmaster, []string{pollSQL, standbySQL, sendersSQL, epochRowSQL, flushedSQL})
	i.peers = &peerClient{env: en, address: cfg.Peer, credential: cfg.Credential}
	i.upstream = &upstreamState{env: en}
	i.data = newDataDirectory(en, i.config)
	i.staging = newStagingArea(en, i.config, i.data)
	i.walFiles = &walFiles{env: en}
	i.walCache = newWALCache(en, i.observed, i.postmaster)

	failures := newStartFailures(en, i.serverLog)
	i.lifecycle = newLifecycle(en, failures, i.certs, i.config, i.serverLog, i.walFiles, i.upstream, i.data, i.postmaster,
		i.sessions, i.access, i.walCache)
	i.syncRep = newSyncReplication(en, i.config, i.observed, i.postmaster, i.sessions, i.work)
	i.audit = newCommitAudit(en, i.postmaster, i.sessions)
	i.throttle = newThrottle(en, i.config, i.observed, i.postmaster, i.sessions)
	i.slots = newSlotManager(en, i.config, i.postmaster, i.sessions)
	i.catchUp = newCatchUp(en, i.observed, i.walFiles, i.peers, i.upstream, i.postmaster, i.walCache, cfg.ArchivedWAL)
	i.follower = newFollower(en, i.config, i.observed, i.walFiles, i.peers, i.upstream, i.data, i.postmaster, i.sessions,
		i.access, i.walCache, i.lifecycle, i.catchUp)
	i.promoter = newPromoter(en, i.data, i.serverLog, i.walFiles, i.postmaster, i.sessions, i.walCache, i.lifecycle)
	i.rebuilder = newRebuilder(en, i.config, i.walFiles, i.peers, i.upstream, i.data, i.postmaster, i.walCache, i.sessions,
		i.catchUp, i.staging, cfg.rebuildAgent())

	i.databases = newDatabases(en, i.sessions)
	i.settings = newSettingsReporter(en, i.config, i.certs, i.data, i.postmaster, i.sessions, i.access, i.work)
	i.upgrader = newUpgrader(en, i.config, i.postmaster, i.sessions, i.walCache, i.staging, i.databases, i.work)

	i.maintainer = newMaintainer(en, i.config, i.observed, i.postmaster, i.sessions, newSlotKeeper(en, i.config, i.postmaster, i.certs, i.peers))
	i.checker = newChecker(en, i.config, i.observed, i.data, i.postmaster, i.sessions, failures, i.work, i.rebuilder.checkReplacedPages)
	i.promotions = newPromotionWatch(en, i.data)
	i.monitor = newMonitor(en, i.promotions, i.checker, i.observed, i.walFiles, i.upstream, i.data, i.postmaster, i.sessions,
		i.access, i.walCache, i.syncRep, i.audit, i.slots, i.catchUp, newConflictResolver(en, i.config, i.postmaster), i.order,
		cfg.LogLine, cfg.Zeroed)
	i.hostLoad = newLoadWatch(en, i.postmaster)
	i.prober = newProber(en, i.observed, i.postmaster, i.sessions, i.hostLoad)
	return i
}

// load reads what earlier agent processes left in the state and runtime directories.
func (i *Instance) load() error {
	var err error
	if i.major, i.minor, err = i.version(i.ctx); err != nil {
		return err
	}
	if err := os.MkdirAll(i.cfg.StateDir, 0o700); err != nil {
		return err
	}
	if err := i.makeDir(i.cfg.RunDir, 0o755); err != nil {
		return err
	}
	if err := i.certs.load(); err != nil {
		return err
	}
	if err := i.data.load(); err != nil {
		return err
	}
	if err := i.config.loadPermit(); err != nil {
		return err
	}
	i.config.shared.load(i.env)
	i.access.load()
	return nil
}

// closeTimeout bounds how long Close waits for operations on a hung disk.
const closeTimeout = 5 * time.Second

// Close cancels running operations. Postgres keeps running.
func (i *Instance) Close() error {
	i.cancel(errClosed)
	defer i.sessions.spare.drop()
	ended := make(chan struct{})
	go func() { i.wg.Wait(); close(ended) }()
	select {
	case <-ended:
		return nil
	case <-time.After(closeTimeout):
		return errors.New("an operation on the data directory timed out: the disk may be hung")
	}
}

// Attend makes Watch poll at its fastest rate for a moment, because a change is expected.
func (i *Instance) Attend() { i.pollFast() }

// Watch reports observations until ctx ends: a PostgresSeen right after a change and otherwise
// every 100 ms (200 ms on a primary), and a Probed every 500 ms.
func (i *Instance) Watch(ctx context.Context, tell func(cluster.Event)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(i.ctx, cancel)
	defer stop()
	var wg sync.WaitGroup
	wg.Go(func() { i.prober.run(ctx, tell) })
	wg.Go(func() { i.maintainer.run(ctx) })
	wg.Go(func() { i.throttle.run(ctx) })
	go i.serverLog.rotateLoop(ctx, i.postmaster.countOOMKills) // not waited for: its disk may hang
	go i.settings.watchSettings(ctx)
	go i.checker.run(ctx) // likewise
	go i.rebuilder.cleanUp()
	i.monitor.run(ctx, tell)
	wg.Wait()
}

// Incarnation identifies the data directory that the agent last created, or is 0.
func (i *Instance) Incarnation() cluster.Incarnation {
	return i.data.currentIncarnation()
}

// Create initializes the data directory, which must be missing or empty. A failure leaves it
// empty.
func (i *Instance) Create(ctx context.Context) (cluster.Incarnation, error) {
	return i.data.bootstrap(ctx)
}

// Adopt takes over an existing, stopped data directory and keeps its unmanaged settings.
func (i *Instance) Adopt(ctx context.Context) (cluster.Incarnation, error) {
	return i.data.adopt(ctx)
}

// Issue returns a credential that lets node replicate from this Postgres only.
func (i *Instance) Issue(node cluster.NodeID) (Credential, error) {
	return i.certs.issueClient(node)
}

// Checkpoint runs a checkpoint, which shortens a shutdown that follows.
func (i *Instance) Checkpoint(ctx context.Context) error {
	return i.lifecycle.checkpoint(ctx)
}

// SetChain records the cluster's timeline history from a linearizable read. No WAL is restored
// between a reboot and the first call.
func (i *Instance) SetChain(chain []cluster.Branch) error {
	return i.walFiles.setChain(chain)
}

// Copying returns the progress of the running clone, or nil.
func (i *Instance) Copying() *Copy {
	return i.rebuilder.cloneProgress()
}

// Lowered lists the roles, databases and subscriptions on this primary whose
// synchronous_commit lets a failover lose commits.
func (i *Instance) Lowered() []string {
	return i.audit.findings()
}

// Foresee verifies a standby's WAL in the background when an election is likely. That is the
// slowest step of its election report.
func (i *Instance) Foresee() {
	i.walCache.verifyAhead()
}
