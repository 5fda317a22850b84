// Package instance manages the Postgres of one node. It carries out the effects of the
// decision core and reports observations; it makes no cluster decisions. DESIGN.md explains
// the parts and their ordering guarantees.
package instance

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/access"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/checker"
	"github.com/holdfast-db/holdfast/internal/node/instance/conversion"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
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
	"github.com/holdfast-db/holdfast/internal/node/instance/reserve"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/node/instance/standby"
	"github.com/holdfast-db/holdfast/internal/node/instance/syncrep"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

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
	replayer   *catchup.Replayer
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
	reserve    *reserve.Keeper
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
	i.access.HoldUntriedRules()
	if i.postmaster.Current() != nil && i.config.KeepsWAL() { // the previous agent died just before stopping the server
		if err := i.config.EditPermit(func(p *pgconf.Permit) { p.KeepWAL = false }); err != nil {
			i.env.Log.Warn("cannot reset wal_keep_size", "error", err)
		}
		i.postmaster.Reload()
	}
	return i, nil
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
	go i.reserve.Run(ctx)
	go i.staging.CleanUp()
	i.monitor.Run(ctx, tell)
	wg.Wait()
}
